-- Records the task of a stored schedule that was run by hand, unless the schedule has been removed since.
-- KEYS: stored schedules.
-- ARGV: name, the task's id.
-- Returns 1.
--#include "fields.lua"

local schedules = KEYS[1]
local name, id = ARGV[1], ARGV[2]

local exists = redis.call('HGET', schedules, timing_field(name))
if exists then redis.call('HSET', schedules, last_task_field(name), id) end
return 1

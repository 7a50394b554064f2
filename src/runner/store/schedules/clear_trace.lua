-- Deletes the trace of a schedule that has arrived in another queue, unless a later move has replaced it.
-- KEYS: stored schedules.
-- ARGV: name, the trace.
-- Returns 1.
--#include "fields.lua"

local schedules = KEYS[1]
local name, trace = ARGV[1], ARGV[2]

local current_trace = redis.call('HMGET', schedules, trace_field(name))[1]
if current_trace == trace then redis.call('HDEL', schedules, trace_field(name)) end
return 1

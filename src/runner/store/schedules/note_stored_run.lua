-- Records the task of a stored schedule that was run by hand, unless the schedule has been removed since.
-- KEYS: stored schedules.
-- ARGV: name, the task's id.
-- Returns 1.

local schedules = KEYS[1]
local name, id = ARGV[1], ARGV[2]

if redis.call('HGET', schedules, 'timing:' .. name) then redis.call('HSET', schedules, 'last:' .. name, id) end
return 1

-- Deletes the trace of a schedule that has arrived in another queue, unless a later move has replaced it.
-- KEYS: stored schedules.
-- ARGV: name, the trace.
-- Returns 1.

local schedules = KEYS[1]
local field, trace = 'trace:' .. ARGV[1], ARGV[2]

if redis.call('HMGET', schedules, field)[1] == trace then redis.call('HDEL', schedules, field) end
return 1

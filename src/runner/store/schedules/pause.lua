-- Pauses or resumes a schedule.
-- KEYS: schedules, and their due times if they are the stored ones.
-- ARGV: name, whether to pause it (1 or 0), channel.
-- Returns 'live', 'retired', or 'missing' if there is no schedule with this name.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"

local schedules, due_index = KEYS[1], KEYS[2]
local name, pauses, channel = ARGV[1], ARGV[2] == '1', ARGV[3]

local now = server_millis()
if not redis.call('HGET', schedules, 'timing:' .. name) then return 'missing' end
check_access(schedules, 'HDEL')
if due_index then check_access(due_index, 'ZADD') end
if pauses then
  redis.call('HSET', schedules, 'paused:' .. name, 1)
  if due_index then redis.call('ZADD', due_index, digits(PAUSED_SCORE), name) end
elseif redis.call('HDEL', schedules, 'paused:' .. name) == 1 then
  -- What was due during the pause was not missed.
  redis.call('HSET', schedules, 'done:' .. name, digits(now))
  if due_index then redis.call('ZADD', due_index, digits(now), name) end
  -- If the user may not publish, the leader finds it at its next look.
  redis.pcall('PUBLISH', channel, 'resumed')
end
return redis.call('HGET', schedules, 'retired:' .. name) and 'retired' or 'live'

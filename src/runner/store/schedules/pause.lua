-- Pauses or resumes a schedule.
-- KEYS: schedules.
-- ARGV: name, whether to pause it (1 or 0), channel.
-- Returns 1, or 0 if there is no schedule with this name.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"

local schedules = KEYS[1]
local name, pauses, channel = ARGV[1], ARGV[2] == '1', ARGV[3]

local now = server_millis()
if not redis.call('HGET', schedules, 'timing:' .. name) then return 0 end
check_access(schedules, 'HDEL')
if pauses then
  redis.call('HSET', schedules, 'paused:' .. name, 1)
elseif redis.call('HDEL', schedules, 'paused:' .. name) == 1 then
  -- What was due during the pause was not missed.
  redis.call('HSET', schedules, 'done:' .. name, digits(now))
  -- If the user may not publish, the leader finds it at its next look.
  redis.pcall('PUBLISH', channel, 'resumed')
end
return 1

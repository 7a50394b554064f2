-- Pauses or resumes a schedule.
-- KEYS: schedules, and their due times if they are the stored ones.
-- ARGV: name, whether to pause it (1 or 0), channel.
-- Returns 'live', 'retired', or 'missing' if there is no schedule with this name.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "fields.lua"

local schedules, due_index = KEYS[1], KEYS[2]
local name, pauses, channel = ARGV[1], ARGV[2] == '1', ARGV[3]

-- Pauses the schedule. A stored one also moves to the end of the due times, where the leader does not look.
local function pause()
  redis.call('HSET', schedules, paused_field(name), FLAG_SET)
  if due_index then redis.call('ZADD', due_index, digits(PAUSED_SCORE), name) end
end

-- Lets the schedule continue from now, if it is paused.
local function resume(now)
  local was_paused = redis.call('HDEL', schedules, paused_field(name)) == 1
  if not was_paused then return end

  -- Marking it as done up to now skips the occurrences during the pause, so that they do not count as missed.
  redis.call('HSET', schedules, done_field(name), digits(now))
  -- A stored schedule becomes due at once, so that the leader works out its next occurrence.
  if due_index then redis.call('ZADD', due_index, digits(now), name) end
  -- If the user may not publish, the leader finds it at its next look.
  redis.pcall('PUBLISH', channel, 'resumed')
end

local now = server_millis()
local exists = redis.call('HGET', schedules, timing_field(name))
if not exists then return 'missing' end
check_access(schedules, 'HDEL')
if due_index then check_access(due_index, 'ZADD') end

if pauses then pause() else resume(now) end

local is_retired = redis.call('HGET', schedules, retired_field(name))
if is_retired then return 'retired' end
return 'live'

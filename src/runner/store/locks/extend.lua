-- Lets a unique lock last at least this long from now on, if it still has this value.
-- KEYS: lock.
-- ARGV: value, ms, and optionally 1 to take it again if it has expired.
local lock = KEYS[1]
local value, lasts, may_take = ARGV[1], ARGV[2], ARGV[3] == '1'

local holder = redis.call('GET', lock)
if holder == value then
  -- A late heartbeat must not shorten the lock of a task that already waits for its retry.
  if redis.call('PTTL', lock) < tonumber(lasts) then redis.call('PEXPIRE', lock, lasts) end
  return 1
end
if may_take and not holder then
  -- After a script's first write, a server that is out of memory lets it finish.
  redis.call('DEL', lock)
  redis.call('SET', lock, value, 'PX', lasts)
  return 1
end
return 0

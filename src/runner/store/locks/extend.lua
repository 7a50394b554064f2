-- Lets a unique lock last this long from now on, if it still has this value.
-- KEYS: lock.
-- ARGV: value, ms.
local lock = KEYS[1]
local value, lasts = ARGV[1], ARGV[2]

if redis.call('GET', lock) == value then return redis.call('PEXPIRE', lock, lasts) end
return 0

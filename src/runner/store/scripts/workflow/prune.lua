-- Deletes some of the records that have expired.
-- KEYS: those of ended.lua.
-- ARGV: how many at most.
-- Returns their names.
local now = string.format('%.0f', records.now())
local names = redis.call('ZRANGE', records.expiries, '-inf', now, 'BYSCORE', 'LIMIT', 0, ARGV[1])
if #names > 0 then
  redis.call('HDEL', records.hash, unpack(names))
  redis.call('ZREM', records.expiries, unpack(names))
end
return names

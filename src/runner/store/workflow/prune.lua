-- Deletes some of the records that have expired.
-- KEYS: records, expiries.
-- ARGV: how many at most.
-- Returns their names.
--#include "../../../lua/time.lua"

local hash, expiries = KEYS[1], KEYS[2]
local most = ARGV[1]

local now = digits(server_millis())
local names = redis.call('ZRANGE', expiries, '-inf', now, 'BYSCORE', 'LIMIT', 0, most)
if #names > 0 then
  redis.call('HDEL', hash, unpack(names))
  redis.call('ZREM', expiries, unpack(names))
end
return names

-- Deletes some of the records that have expired.
-- KEYS: records, expiries.
-- ARGV: how many at most.
-- Returns their names.
--#include "../../../lua/time.lua"
--#include "records.lua"

records.hash, records.expiries = unpack(KEYS)
local most = ARGV[1]

local now = digits(records.now())
local names = redis.call('ZRANGE', records.expiries, '-inf', now, 'BYSCORE', 'LIMIT', 0, most)
if #names > 0 then
  redis.call('HDEL', records.hash, unpack(names))
  redis.call('ZREM', records.expiries, unpack(names))
end
return names

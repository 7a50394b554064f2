-- Deletes some of the records that have expired.
-- KEYS: records, expiries.
-- ARGV: how many at most.
-- Returns their names.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "records.lua"

local hash, expiries = KEYS[1], KEYS[2]
local most = ARGV[1]

local now = digits(server_millis())
local names = redis.call('ZRANGE', expiries, '-inf', now, 'BYSCORE', 'LIMIT', 0, most)
if #names == 0 then return names end

local IS_COUNTED = {final = true, run = true, crashes = true}
local records, unfinished = open_records(hash, expiries), 0
for _, name in ipairs(names) do
  if IS_COUNTED[string.match(name, '^%a*')] then unfinished = unfinished + 1 end
end
if unfinished > 0 then
  -- A deletion comes first, so that this works on a full server.
  check_access(hash, 'HDEL')
  records.count_unfinished(-unfinished)
end
redis.call('HDEL', hash, unpack(names))
redis.call('ZREM', expiries, unpack(names))
records.commit()
return names

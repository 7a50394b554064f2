-- Reads the claimed entries that this consumer still has, and resets their idle time.
-- KEYS: stream.
-- ARGV: group, consumer, ids...
-- Returns {id, fields} for each of the first ones, up to `BUDGET_BYTES`, or nil if the consumer has lost it. An entry without fields
-- was deleted, and is no longer pending.
--#include "../includes/lists.lua"

local stream = KEYS[1]
local group, consumer = ARGV[1], ARGV[2]

local read, bytes_left = {}, BUDGET_BYTES
for i = 3, #ARGV do
  local id, entry = ARGV[i], false
  if redis.call('XPENDING', stream, group, id, id, 1, consumer)[1] then
    redis.call('XCLAIM', stream, group, consumer, 0, id, 'JUSTID')
    entry = redis.call('XRANGE', stream, id, id)[1] or {id, {}}
    if not entry[2][1] then redis.call('XACK', stream, group, id) end
    bytes_left = bytes_left - size_of(entry[2])
  end
  read[#read + 1] = entry
  if bytes_left <= 0 then break end
end
return read

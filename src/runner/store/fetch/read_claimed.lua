-- Reads the claimed entries that this consumer still has, and resets their idle time.
-- KEYS: stream.
-- ARGV: group, consumer, ids...
-- Returns {id, fields} for each. An entry without fields was deleted, and is no longer pending.
local stream = KEYS[1]
local group, consumer = ARGV[1], ARGV[2]

local read = {}
for i = 3, #ARGV do
  local id = ARGV[i]
  local pending = redis.call('XPENDING', stream, group, id, id, 1, consumer)
  if pending[1] then
    redis.call('XCLAIM', stream, group, consumer, 0, id, 'JUSTID')
    local entry = redis.call('XRANGE', stream, id, id)[1]
    if not entry then redis.call('XACK', stream, group, id) end
    read[#read + 1] = entry or {id, {}}
  end
end
return read

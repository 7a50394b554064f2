-- Reads the claimed entries that this consumer still has, and resets their idle time.
-- KEYS: stream.
-- ARGV: group, consumer, ids...
-- Returns {id, fields} for each. An entry without fields was deleted, and is no longer pending.
local read = {}
for i = 3, #ARGV do
  local pending = redis.call('XPENDING', KEYS[1], ARGV[1], ARGV[i], ARGV[i], 1, ARGV[2])
  if pending[1] then
    redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[2], 0, ARGV[i], 'JUSTID')
    local entry = redis.call('XRANGE', KEYS[1], ARGV[i], ARGV[i])[1]
    if not entry then redis.call('XACK', KEYS[1], ARGV[1], ARGV[i]) end
    read[#read + 1] = entry or {ARGV[i], {}}
  end
end
return read

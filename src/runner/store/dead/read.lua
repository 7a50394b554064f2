-- Reads dead letters from one id to another: as many as fit into a number of bytes, and at least one.
-- KEYS: dead letters.
-- ARGV: XRANGE for the oldest at the beginning or XREVRANGE for the newest, the id to begin with, the id to end with, most
-- entries, most bytes. A longer value is cut, since it might not arrive in time.
local dead = KEYS[1]
local command, first, last, most, most_bytes = unpack(ARGV, 1, 5)

local found, from, left = {}, first, tonumber(most_bytes)
for _ = 1, most do
  -- One by one, since a whole range could be too large.
  local entry = redis.call(command, dead, from, last, 'COUNT', 1)[1]
  if not entry then break end
  for i, text in ipairs(entry[2]) do
    left = left - #text
    entry[2][i] = string.sub(text, 1, most_bytes)
  end
  if left < 0 and #found > 0 then break end
  found[#found + 1], from = entry, '(' .. entry[1]
end
return found

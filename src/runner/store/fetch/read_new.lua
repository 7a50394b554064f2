-- Reads undelivered entries until it has enough of them, or enough bytes. XREADGROUP can only count entries.
-- KEYS: stream.
-- ARGV: group, consumer, most entries, the bytes after which it stops.
-- Returns what XREADGROUP does.
--#include "../includes/lists.lua"

local stream = KEYS[1]
local group, consumer, most, bytes_left = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])

-- The server holds up to four copies of what a script reads, so this is a fifth of a plain read.
local STEP = 20
local entries, count = {}, 0
while count < most and bytes_left > 0 do
  local step = math.min(STEP, most - count)
  local found = redis.call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', step, 'STREAMS', stream, '>')
  if not found then break end
  for _, entry in ipairs(found[1][2]) do
    count, bytes_left = count + 1, bytes_left - size_of(entry[2])
    entries[count] = entry
  end
end
return {{stream, entries}}

-- Reads the delayed tasks that are due, the earliest first: as many as fit into a number of bytes, and at least one.
-- KEYS: delayed tasks.
-- ARGV: most entries, most bytes, how many entries to skip.
-- Returns the server's time in µs, the entries, and the score of the next entry if there is one.
--#include "../../../lua/time.lua"

local delayed = KEYS[1]
local most, left, at = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])

local now = server_micros()
local due, next = {}, nil
while not next do
  -- One by one, since a whole range could be too large.
  local entry, score = unpack(redis.call('ZRANGE', delayed, at, at, 'WITHSCORES'))
  if not entry then break end
  left = left - #entry
  if tonumber(score) > now / 1000000 or #due == most or (left < 0 and #due > 0) then
    next = score
  else
    due[#due + 1], at = entry, at + 1
  end
end
return {digits(now), due, next or false}

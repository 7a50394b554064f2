-- Reads delayed tasks, the one that is due first at the beginning: as many as fit into a number of bytes, and at least
-- one.
-- KEYS: delayed tasks.
-- ARGV: most entries, most bytes, a score, how many entries with this score to skip.
-- Returns an entry, its score, the next entry, ...
local delayed = KEYS[1]
local most, most_bytes, from_score, skipped = unpack(ARGV, 1, 4)

local found, left = {}, tonumber(most_bytes)
local from = redis.call('ZCOUNT', delayed, '-inf', '(' .. from_score) + skipped
for rank = from, from + most - 1 do
  -- One by one, since a whole range could be too large.
  local entry, score = unpack(redis.call('ZRANGE', delayed, rank, rank, 'WITHSCORES'))
  if not entry then break end
  left = left - #entry
  if left < 0 and #found > 0 then break end
  found[#found + 1], found[#found + 2] = entry, score
end
return found

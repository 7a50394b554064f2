-- Reads failed tasks that wait for their next attempt, the one that is due first at the beginning: as many as fit into a
-- number of bytes, and at least one.
-- KEYS: retries.
-- ARGV: how many tasks to skip, most tasks, most bytes. A longer value is cut, since it might not arrive in time.
-- Returns for each its first id, its fields, its error, and when it is due in Unix ms.
local retries = KEYS[1]
local skipped, most, most_bytes = unpack(ARGV, 1, 3)

local found, left = {}, tonumber(most_bytes)
for rank = skipped, skipped + most - 1 do
  -- One by one, since a whole range could be too large.
  local task, due = unpack(redis.call('ZRANGE', retries, rank, rank, 'WITHSCORES'))
  if not task then break end
  left = left - #task
  if left < 0 and #found > 0 then break end
  local is_ours, id, fields, why = pcall(cmsgpack.unpack, task)
  if not is_ours or type(fields) ~= 'table' then id, fields, why = '', {'payload', task}, '' end
  for i, text in ipairs(fields) do fields[i] = string.sub(text, 1, most_bytes) end
  found[#found + 1] = {id, fields, why, due}
end
return found

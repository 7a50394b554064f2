-- Reads some delayed tasks, due or not: as many as fit into a number of bytes, and at least one.
-- KEYS: delayed tasks.
-- ARGV: how many to skip, most bytes.
-- Returns the score and the member of each.
local delayed = KEYS[1]
local skipped, bytes_left = tonumber(ARGV[1]), tonumber(ARGV[2])

local tasks = {}
for rank = skipped, skipped + LIST_BUDGET_TASKS - 1 do
  local member, score = unpack(redis.call('ZRANGE', delayed, rank, rank, 'WITHSCORES'))
  if not member or bytes_left <= 0 then break end
  tasks[#tasks + 1], bytes_left = {score, member}, bytes_left - #member
end
return tasks

-- Adds tasks that come from a key in another slot, and keep their ids in the field `retry`.
-- KEYS: stream, its index.
-- ARGV: for each task, how many fields and values it has, and those.
-- Returns their entries' ids. If the server refuses any, it refuses the first, and its error is the reply.
--#include "../includes/fence.lua"
--#include "../includes/append.lua"
--#include "../includes/index.lua"

local stream, index = KEYS[1], KEYS[2]

local ids, moved, at = {}, {}, 1
while ARGV[at] do
  local last = at + ARGV[at]
  local entry_id, task_id = try_append(stream, unpack(ARGV, at + 1, last)), string.match(ARGV[last], '^%S+')
  if entry_id.err then return entry_id end
  if task_id then moved[#moved + 1], moved[#moved + 2] = task_id, entry_id end
  ids[#ids + 1], at = entry_id, last + 1
end
index_entries(index, stream, moved)
return ids

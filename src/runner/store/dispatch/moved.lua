-- Adds tasks that come from a key in another slot, and keep their ids in the field `retry`.
-- KEYS: those of `fence`; then stream, its index.
-- ARGV: those of `fence`, and a seed for ids; then for each task, how many fields and values it has, and those.
-- Returns their entries' ids. If the server refuses any, it refuses the first, and its error is the reply.
--#include "../includes/append.lua"
--#include "../includes/fence.lua"
--#include "../includes/index.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_field.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local stream, index = KEYS[3], KEYS[4]
local queue = {stream = stream, seed = ARGV[4]}
local values = slice(ARGV, 5)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local ids, moved = {}, {}
local count_at = 1
while values[count_at] do
  local last = count_at + tonumber(values[count_at])
  local entry_id = try_append(queue, next_id(queue), unpack(values, count_at + 1, last))
  if entry_id.err then return entry_id end
  ids[#ids + 1] = entry_id

  -- `retry` is a task's last field.
  local task_id = id_in_retry_field(values[last])
  if task_id then push_pair(moved, task_id, entry_id) end
  count_at = last + 1
end
index_entries(index, stream, moved)
return ids

-- Adds tasks that coalesce, and ends those that they replace.
-- KEYS: the queue's keys.
-- ARGV: a MessagePack list with, for each task, a list of its fields (the message first) and its lane list.
-- Returns each task's id, or 0 for the last ones if the replaced tasks have used up the script's budget.
--#include "../dispatch/idempotency.lua"
--#include "../includes/end.lua"
--#include "rules.lua"

local tasks, MOST_BYTES = cmsgpack.unpack(ARGV[1]), 1048576

opened_limits = open_limits(queue_keys.stream)
check_memory(limit_keys.held)
local ids = opened_limits.reserve_ids(#tasks)
for i, task in ipairs(tasks) do
  if coalescing.replaced_bytes >= MOST_BYTES then
    ids[i] = 0
  else
    local first_id = idempotency.first_id(i)
    if first_id then ids[i] = first_id else idempotency.remember(i, coalescing.add(opened_limits, task[1], task[2], ids[i])) end
  end
end
commit_endings()
idempotency.commit()
return ids

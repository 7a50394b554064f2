-- Adds tasks that coalesce, and ends those that they replace.
-- KEYS: those of `queue`; then any idempotency keys.
-- ARGV: those of `queue`; then the window of those keys in ms, and a MessagePack list with, for each task, a list of its
-- fields (the message first) and its lane list. A single task that is sent again after a failover is followed by the id that it keeps.
-- Returns each task's id, or 0 for the last ones if the replaced tasks have used up the script's budget.
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "swap.lua"

local queue = new_queue(KEYS, ARGV)
local sent_keys, sent_window, sent_tasks, kept_id = slice(KEYS, OWN), ARGV[6], cmsgpack.unpack(ARGV[7]), ARGV[8]

local swapped = not kept_id and not sent_keys[1] and queue.retention == '' and swap_tasks(queue, sent_tasks)
if swapped then return swapped end

-- Only here, so that the shortcut does not pay for their definitions.
--#include "../dispatch/idempotency.lua"
--#include "../includes/access.lua"
--#include "../limits/opened.lua"
--#include "../settle/end.lua"
--#include "rules.lua"

local endings = open_endings(queue)
local coalescing, idempotency = open_coalescing(queue, endings), open_idempotency(sent_keys, sent_window)
check_memory(queue.held)
local ids = kept_id and {kept_id} or limits_of(queue).reserve_ids(#sent_tasks)
for i, task in ipairs(sent_tasks) do
  if (queue.replaced_bytes or 0) >= BUDGET_BYTES then
    ids[i] = 0
  else
    local first_id = idempotency.first_id(i) or kept_id and limits_of(queue).task(kept_id) and kept_id
    if first_id then ids[i] = first_id else idempotency.remember(i, coalescing.add(task[1], task[2], ids[i])) end
  end
end
endings.commit()
idempotency.commit()
return ids

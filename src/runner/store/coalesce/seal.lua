-- Lets the members of a sealed batch replace the older tasks of their keys. It is safe to repeat.
-- KEYS: those of `queue`.
-- ARGV: those of `queue`; then the batch's id, and the ids of members.
-- Returns how many of them it has handled: all, unless the replaced tasks have used up the script's budget.
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../limits/opened.lua"
--#include "../settle/end.lua"
--#include "rules.lua"

local queue = new_queue(KEYS, ARGV)
local batch, members = ARGV[6], slice(ARGV, 7)

local limits = used_limits(queue)
if not limits or redis.call('ZSCORE', queue.cancelled, batch) then return #members end

local endings, count = open_endings(queue), 0
local coalescing = open_coalescing(queue, endings)
while count < #members and (queue.replaced_bytes or 0) < BUDGET_BYTES do
  count = count + 1
  local task = limits.task(members[count])
  if task and task.open_batch == batch then coalescing.seal(task) end
end
endings.commit()
return count

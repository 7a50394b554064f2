--#include "../includes/append.lua"
--#include "../includes/lists.lua"
--#include "../limits/opened.lua"
--#include "../limits/task_record.lua"

-- Adds a follow-up or a final task to this queue, and returns its id. `task` is a list of its fields and values, and then its
-- lane list, which is empty unless it has limits. `coalescing` is needed if it may coalesce. A task with limits can bring its `id`.
local function enqueue(queue, task, coalescing, id)
  local lane_list = table.remove(task)
  local fields = task
  if lane_list == '' then return append(queue, next_id(queue), unpack(fields)) end

  local limits = limits_of(queue)
  local add = coalescing and coalescing.add or limits.add
  id = add(fields, lane_list, id)
  -- `save_enqueued` needs this list.
  limits.enqueued = limits.enqueued or {}
  table.insert(limits.enqueued, id)
  return id
end

-- A new task with limits is only in memory until they commit, but a batch must not count on one that can still be lost. So
-- this stores each as a stray with a check. The commit replaces both. If it fails, limits/repair.lua finds the task.
-- Committing the limits here instead would delete a cancelled or replaced member before its batch has counted it.
local function save_enqueued(queue)
  local limits = queue.opened_limits
  if not (limits and limits.enqueued) then return end
  local records, checks = {}, {}
  for _, id in ipairs(limits.enqueued) do
    local task = limits.tasks[id]
    if task then
      push_pair(records, id, encode_new_held_back(task.fields, unpack(task.lanes)))
      push_pair(checks, limits.first_check, id)
      -- The commit removes this check, unless it admits the task.
      limits.checks[id] = false
    end
  end
  call_in_parts('ZADD', queue.checks, checks)
  call_in_parts('HSET', queue.tasks, records)
  limits.enqueued = nil
end

-- Enqueues the tasks that a workflow adds: a task's follow-ups, and a batch's final task.
--#include "../includes/append.lua"
--#include "../includes/lists.lua"
--#include "../limits/opened.lua"
--#include "../limits/task_record.lua"

-- Adds a task to this queue, and returns its id. `task` is a list of its fields and values, and then its lane list: a text that
-- names its limits, or is empty. A task with limits goes to those instead of the stream, and keeps `id` if one is given.
-- `coalescing`, from `open_coalescing`, is needed if the task may replace another with the same key.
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

-- Stores a provisional record for each task that `enqueue` has passed to the limits. They keep it only in memory until they
-- commit, but a batch must not count a task that can still be lost. Each task also gets a *check*: a time in `queue.checks` at
-- which limits/repair.lua moves it to the stream if this script has failed. The limits' commit replaces record and check.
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
      -- `false` tells the commit to remove this check. It sets a new one if it lets the task into the stream.
      limits.checks[id] = false
    end
  end
  call_in_parts('ZADD', queue.checks, checks)
  call_in_parts('HSET', queue.tasks, records)
  limits.enqueued = nil
end

-- Enqueues the tasks that a workflow adds: a task's follow-ups, and a batch's final task.
--#include "../../../lua/time.lua"
--#include "../includes/append.lua"
--#include "../includes/index.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_field.lua"
--#include "../limits/opened.lua"
--#include "../limits/task_record.lua"

-- Returns the id that a task brings in its field `retry`, if any. If that has no time, the task also gets the field
-- `enqueued`.
local function stamp_own_id(queue, fields)
  local id = read_retry_field(fields)
  if id and is_derived_id(id) then
    queue.enqueued_at = queue.enqueued_at or digits(server_millis())
    table.insert(fields, #fields - 1, 'enqueued')
    table.insert(fields, #fields - 1, queue.enqueued_at)
  end
  return id
end

-- Adds a task to this queue, and returns its id. `task` is a list of its fields and values, and then its lane list: a text that
-- names its limits, or is empty. A task with limits goes to those instead of the stream, and takes `place` among their tasks
-- if that id is given. `coalescing`, from `open_coalescing`, is needed if the task may replace another with the same key.
local function enqueue(queue, task, coalescing, place)
  local lane_list = table.remove(task)
  local fields = task
  local own_id = stamp_own_id(queue, fields)
  if lane_list == '' then
    local entry = append(queue, next_id(queue), unpack(fields))
    if own_id then
      queue.unindexed = queue.unindexed or {}
      push_pair(queue.unindexed, own_id, entry)
    end
    return own_id or entry
  end

  local limits = limits_of(queue)
  local add = coalescing and coalescing.add or limits.add
  local id = add(fields, lane_list, place)
  -- `save_enqueued` needs this list.
  limits.enqueued = limits.enqueued or {}
  table.insert(limits.enqueued, id)
  return id
end

-- Indexes the entries that `enqueue` has added for tasks with ids of their own.
local function index_enqueued(queue)
  if not queue.unindexed then return end
  in_parts(queue.unindexed, function(...) index_entries(queue.index, queue.stream, {...}) end)
  queue.unindexed = nil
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
      local entry = task.first_entry ~= id and task.first_entry
      push_pair(records, id, encode_new_held_back(entry, task.fields, unpack(task.lanes)))
      push_pair(checks, limits.first_check, id)
      -- `false` tells the commit to remove this check. It sets a new one if it lets the task into the stream.
      limits.checks[id] = false
    end
  end
  call_in_parts('ZADD', queue.checks, checks)
  call_in_parts('HSET', queue.tasks, records)
  limits.enqueued = nil
end

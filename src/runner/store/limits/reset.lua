-- Recovers from the loss of some of the limits' keys, as in an eviction or a failover during a slot's move, and from a
-- script that has written only some of them.
--
-- A *held-back* task waits outside the stream. Any other has its permits, and needs a *check*: a time at which repair.lua
-- verifies that it still exists.
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "line.lua"
--#include "task_record.lua"

-- Whether there are records that nothing will ever visit. An intact record waits for a check or a timer, or stands in line
-- behind one that does.
local function is_stranded(queue)
  if redis.call('EXISTS', queue.checks, queue.timers) > 0 then return false end
  return redis.call('EXISTS', queue.limits, queue.lanes, queue.tasks) > 0
end

-- Loads some of the tasks. Returns them, oldest first, and whether those are all.
local function some_tasks(limits)
  local tasks = {}
  local cursor = '0'
  repeat
    local reply = redis.call('HSCAN', limits.keys.tasks, cursor, 'MATCH', record_pattern(), 'COUNT', BUDGET_TASKS)
    local ids_and_records = reply[2]
    cursor = reply[1]
    for i = 1, #ids_and_records, 2 do
      local id = ids_and_records[i]
      -- A failed `check_access` can leave its field behind.
      if id ~= NONE then table.insert(tasks, limits.task(id)) end
    end
  until #tasks > 0 or cursor == '0'
  table.sort(tasks, has_earlier_entry)
  return tasks, cursor == '0'
end

-- Moves held-back tasks to the stream, and deletes their records. Returns how many it has moved, and whether the budget lasted.
local function return_to_stream(queue, limits, tasks)
  local moved = 0
  local bytes_left = BUDGET_BYTES
  for _, task in ipairs(tasks) do
    if bytes_left <= 0 then return moved, false end
    -- hand_over.lua moves a task to the stream without updating its record. If the record names separately stored fields that
    -- are gone, there is nothing to move.
    local is_stale = is_stored_apart(task.fields) and not redis.call('HGET', queue.tasks, apart_name(task.id))
    if not is_stale then
      append(queue, next_id(queue), unpack(limits.list_fields(task)))
      moved = moved + 1
      bytes_left = bytes_left - size_of_fields(task.fields)
    end
    redis.call('HDEL', queue.tasks, task.id, apart_name(task.id))
  end
  return moved, true
end

-- Moves some of the held-back tasks to the stream, where they ask for new permits, and deletes their records. Returns how many.
-- Later calls move the rest. `is_empty` says whether the queue has no unfinished entries or retries.
--
-- A reset forgets all permits. So while a task may still have one, this moves nothing and returns nil. repair.lua then goes on
-- with its checks, and the reset is tried again once those tasks have ended.
local function reset_limits(queue, limits, is_empty)
  local tasks, has_read_all = some_tasks(limits)
  for _, task in ipairs(tasks) do
    if not is_held_back(task) then limits.check_after(task, limits.now) end
  end
  local has_scheduled_checks = next(limits.checks) ~= nil
  if has_scheduled_checks then return nil end
  -- Unless the queue is empty, a task with permits may be among those that were not read.
  if not has_read_all and not is_empty then return nil end

  limits.check_access()
  check_append(queue.tasks)
  -- The lines are of no use any more. Later calls find the remaining tasks by their own records.
  redis.call('DEL', queue.lanes, queue.held)
  local moved, has_moved_all = return_to_stream(queue, limits, tasks)
  if has_read_all and has_moved_all then redis.call('DEL', queue.tasks, queue.limits) end
  return moved
end

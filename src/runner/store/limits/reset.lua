-- Recovers from the loss of some of the limits' keys, as in an eviction or a failover during a slot's move, and from a
-- script that has written only some of them.
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/ids.lua"
--#include "records.lua"

-- Every intact record waits for a check or a timer, or stands in line behind one that does.
local function is_stranded(queue)
  return redis.call('EXISTS', queue.checks, queue.timers) == 0 and redis.call('EXISTS', queue.limits, queue.lanes, queue.tasks) > 0
end

-- Returns some of the tasks, oldest first, and whether those are all.
local function some_tasks(limits)
  local tasks, cursor = {}, '0'
  repeat
    -- The pattern leaves out the fields that are stored apart.
    local reply = redis.call('HSCAN', limits.keys.tasks, cursor, 'MATCH', '*[^ ]', 'COUNT', 500)
    cursor = reply[1]
    for i = 1, #reply[2], 2 do
      -- A failed `check_access` can leave its field behind.
      if reply[2][i] ~= NONE then tasks[#tasks + 1] = limits.task(reply[2][i]) end
    end
  until tasks[1] or cursor == '0'
  table.sort(tasks, function(a, b) return is_before(a.first_entry, b.first_entry) end)
  return tasks, cursor == '0'
end

-- Deletes one step of the records, and moves their tasks to the stream, where they ask for new permits. Returns how many.
-- While a task still has its permits, it only schedules that task's check, and returns nil. `is_empty` says whether
-- the queue has no unfinished entries or retries.
local function reset_limits(queue, limits, is_empty)
  local tasks, is_complete = some_tasks(limits)
  for _, task in ipairs(tasks) do
    if not task.fields then limits.check_after(task, limits.now) end
  end
  -- Unless the queue is empty, such a task may be among those that were not read.
  if next(limits.checks) or not (is_complete or is_empty) then return nil end

  limits.check_access()
  check_append(queue.tasks)
  redis.call('DEL', queue.lanes, queue.held)
  local moved, bytes_left = 0, BUDGET_BYTES
  for _, task in ipairs(tasks) do
    if bytes_left <= 0 then return moved end
    -- A holder's stale record can name fields that are in the stream already.
    if type(task.fields) ~= 'number' or redis.call('HGET', queue.tasks, task.id .. ' ') then
      append(queue, next_id(queue), unpack(limits.list_fields(task.id, task.fields)))
      moved, bytes_left = moved + 1, bytes_left - size_of_fields(task.fields)
    end
    redis.call('HDEL', queue.tasks, task.id, task.id .. ' ')
  end
  if is_complete then redis.call('DEL', queue.tasks, queue.limits) end
  return moved
end

-- The tasks of one coalescing key.
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"
--#include "order.lua"

-- How many tasks at the back of a line are compared. It is longer only beside that many open batches, or if it has formed
-- under `concurrency_by`.
local MOST_RIVALS = 8
-- A script that cannot stop halfway reads this many bytes of replaced tasks, beyond the size of the new ones. Further tasks
-- that it would have to read stay, and run.
local MOST_EXCESS_BYTES = 4194304

-- The lane of an admitted task and its record, if it coalesces.
local function coalescing_lane(limits, id)
  local task = limits and limits.task(id)
  local lane = task and not task.fields and limits.lane(task.lanes[1])
  return lane and lane.limit.coalescing and lane, task
end

-- The tasks in a lane's line, from the back.
local function line_of_key(limits, lane)
  local line, task = {}, lane.last and limits.task(lane.last)
  while task and #line < MOST_RIVALS do
    line[#line + 1] = task
    task = task.id ~= lane.first and task.before and limits.task(task.before)
  end
  return line
end

-- Whether any of the rivals supersedes this task, apart from `except`.
local function is_superseded(task, rivals, except)
  for _, rival in ipairs(rivals) do
    if rival ~= except and supersedes(rival, task) then return true end
  end
end

local function may_replace(queue, task)
  return task.fields and type(task.fields) ~= 'number' or (queue.replaced_bytes or 0) - (queue.added_bytes or 0) < MOST_EXCESS_BYTES
end

-- `ending` is what `endings.add` takes.
local function end_replaced(queue, endings, task, ending)
  ending.outcome, ending.fields = 'replaced', queue.opened_limits.remove(task) or ending.fields
  queue.replaced_bytes = (queue.replaced_bytes or 0) + size_of(ending.fields or {})
  endings.add(ending)
end

local function replace_in_line(queue, endings, task, line)
  for _, old in ipairs(line) do
    if supersedes(task, old) and may_replace(queue, old) then end_replaced(queue, endings, old, {id = old.id}) end
  end
end

-- Keeps older tasks from running after one that has succeeded or was given up. Returns its lane and its order, if it coalesces.
local function note_last_run(queue, endings, id)
  local limits = queue.opened_limits
  local lane, task = coalescing_lane(limits, id)
  if not lane then return nil end
  local order = order_of(task)
  task.open_batch, lane.ended_at = nil, limits.now
  if not lane.newest or is_before(lane.newest, order) then lane.newest = order end
  replace_in_line(queue, endings, task, line_of_key(limits, lane))
  return lane, order
end

-- Whether a newer task has run while this one was on its way through the stream.
local function is_overtaken(task, lane)
  return lane.newest and is_before(task.first_entry, id_after(lane.ended_at))
    and supersedes({id = lane.newest, first_entry = lane.newest}, task)
end

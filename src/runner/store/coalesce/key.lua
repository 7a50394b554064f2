-- The tasks of one coalescing key.
--
-- The key's *lane* admits one task at a time, and holds the others back in its *line*. A task's *order* is its dispatch time,
-- as an entry id. A task *supersedes* an older one, which may then be dropped; order.lua has the exception for open batches.
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"
--#include "../limits/line.lua"
--#include "../limits/task_record.lua"
--#include "order.lua"

-- If this task is admitted and coalesces, returns its key's lane and its record. `limits` is false if the queue has none.
local function coalescing_lane(limits, id)
  local task = limits and limits.admitted_task(id)
  if not task then return nil end
  local lane = limits.lane(task.lanes[1])
  if not lane.limit.coalescing then return nil end
  return lane, task
end

-- Loads the last few tasks in a lane's line, and returns them from the back.
local function line_of_key(limits, lane)
  -- Tasks replace each other, so a line is short. It only exceeds this with tasks of that many open batches, or if it has
  -- formed under `concurrency_by`.
  local MOST_RIVALS = 8
  local line = {}
  local task = lane.last and limits.task(lane.last)
  while task and #line < MOST_RIVALS do
    table.insert(line, task)
    local ahead_id = id_ahead(lane, task)
    task = ahead_id and limits.task(ahead_id)
  end
  return line
end

-- Whether any of the rivals supersedes this task, apart from `except`.
local function is_superseded(task, rivals, except)
  for _, rival in ipairs(rivals) do
    if rival ~= except and supersedes(rival, task) then return true end
  end
  return false
end

-- Whether the script can afford to read this task in order to replace it. If not, the task stays, and runs. This bounds the
-- scripts that cannot stop halfway.
local function may_replace(queue, task)
  local is_read_already = is_held_back(task) and not is_stored_apart(task.fields)
  if is_read_already then return true end
  -- The script may read as much as its new tasks have brought, plus a fixed amount.
  local excess_bytes = (queue.replaced_bytes or 0) - (queue.added_bytes or 0)
  return excess_bytes < REPLACE_BUDGET_BYTES
end

-- Removes a task from the limits, and ends it as replaced. `ending` says where it is, as `endings.add` needs it.
local function end_replaced(queue, endings, task, ending)
  -- Only a held-back task has its fields in its record. For any other, `ending` has them already.
  local held_fields = queue.opened_limits.remove(task)
  ending.fields = held_fields or ending.fields
  ending.outcome = 'replaced'
  queue.replaced_bytes = (queue.replaced_bytes or 0) + size_of(ending.fields or {})
  endings.add(ending)
end

-- Ends the tasks of the line that this one supersedes.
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

  -- This is for the older tasks that are still on their way; see `is_overtaken`.
  local order = order_of(task)
  if not lane.newest or is_before(lane.newest, order) then lane.newest = order end
  lane.ended_at = limits.now

  -- It has run, so it supersedes older tasks even if its batch is cancelled later.
  task.open_batch = nil
  replace_in_line(queue, endings, task, line_of_key(limits, lane))
  return lane, order
end

-- Whether a newer task of its key has run while this one was on its way through the stream.
local function is_overtaken(task, lane)
  if not lane.newest then return false end
  local was_on_its_way = is_before(task.first_entry, id_after(lane.ended_at))
  -- The lane keeps only that task's order, which is all that the comparison needs.
  local newest_task = {id = lane.newest, first_entry = lane.newest}
  return was_on_its_way and supersedes(newest_task, task)
end

-- A lane's line: its held-back tasks, as a doubly linked list of their records. The first one's `before` is meaningless,
-- so that taking a task from the front changes no other.
--
-- A *lane* is one key of a limit. It has the ids of its `first` and `last` task, and each task those `before` and `after` it.
-- `limits.peek` only reads a task, while `limits.task` loads it so that changes are saved.
--#include "../includes/ids.lua"
--#include "task_record.lua"

local function has_earlier_entry(task, other) return is_before(task.first_entry, other.first_entry) end

-- The id of the task ahead of this one in the line, or false for the first.
local function id_ahead(lane, task) return task.id ~= lane.first and task.before end

-- Finds a task's place in dispatch order, and returns the ids of its future neighbours, ahead and behind. It searches from
-- both ends at once. Once its budget is spent, the task goes where the search from the back has stopped.
local function find_place(limits, lane, task)
  -- A coalescing lane brings its own comparison.
  local is_older = lane.is_older or has_earlier_entry

  -- First try right behind `just_joined`, the task that this script last held back here. Tasks that were fetched together are
  -- usually neighbours, and may be far from both ends.
  local previous = lane.just_joined
  if previous and previous.after then
    local following = limits.peek(previous.after)
    if following and is_older(previous, task) and is_older(task, following) then return previous.id, following.id end
  end

  local front_id, back_id = lane.first, lane.last
  local behind_back_id = nil
  for _ = 1, PLACE_BUDGET_STEPS do
    local back = back_id and limits.peek(back_id)
    if not back or not is_older(task, back) then break end

    local front = front_id and limits.peek(front_id)
    if not front then break end
    if is_older(task, front) then return id_ahead(lane, front), front_id end

    front_id = front.after
    behind_back_id = back_id
    back_id = id_ahead(lane, back)
  end
  return back_id, behind_back_id
end

-- Makes two tasks neighbours. A missing id stands for that end of the line.
local function connect(limits, lane, ahead_id, behind_id)
  local ahead = ahead_id and limits.task(ahead_id)
  if ahead then
    ahead.after = behind_id
  else
    lane.first = behind_id
  end

  -- A task that becomes the first keeps its `before`, and so need not be loaded.
  if not behind_id then
    lane.last = ahead_id
  elseif ahead_id then
    local behind = limits.task(behind_id)
    if behind then behind.before = ahead_id end
  end
end

-- Adds a task to a line. A task passes its lanes one after another. At its first, it joins in dispatch order. At a later one, it
-- goes right behind `ahead` if that is given, or else to the back. Many keys share a later lane, so dispatch order there would
-- always favour the key with the oldest backlog.
local function join_line(limits, lane, task, ahead)
  local ahead_id, behind_id
  if task.passed == 0 then
    ahead_id, behind_id = find_place(limits, lane, task)
  elseif ahead then
    ahead_id, behind_id = ahead.id, ahead.after
  else
    ahead_id = lane.last
  end
  connect(limits, lane, ahead_id, task.id)
  connect(limits, lane, task.id, behind_id)
  lane.limit.waiting = lane.limit.waiting + 1
end

local function leave_line(limits, lane, task)
  connect(limits, lane, id_ahead(lane, task), task.after)
  task.before = nil
  task.after = nil
  lane.limit.waiting = math.max(lane.limit.waiting - 1, 0)
end

-- Whether a task's record says that it waits in a line, namely that of its `next_lane`.
local function is_waiting(task) return is_held_back(task) and next_lane(task) ~= nil end

-- Whether a task's record says that it waits, although the line does not have it. A failed script can leave one.
local function is_stray(limits, task)
  if not is_waiting(task) then return false end
  if limits.lane(next_lane(task)).first == task.id then return false end

  local ahead = task.before and limits.task(task.before)
  local is_linked = ahead and ahead.after == task.id
  return not is_linked
end

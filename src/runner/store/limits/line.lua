--#include "../includes/ids.lua"

-- A lane's line: its held-back tasks, as a doubly linked list of their records. The first one's `before` is meaningless,
-- so that taking a task from the front changes no other.

-- How many tasks are searched from each end for the place of a task that arrives out of order.
local REACH = 100

local function has_earlier_entry(task, other) return is_before(task.first_entry, other.first_entry) end

-- The ids of the two tasks between which this one was dispatched. If those are out of reach, it goes `REACH` places from
-- the back. Coalescing has its own order, and sets the lane's `is_older`.
local function find_place(limits, lane, task)
  local front, back, behind = lane.first, lane.last, nil
  local is_older = lane.is_older or has_earlier_entry
  -- Tasks that are held back together are usually neighbours, however many later ones another instance has added.
  local previous = lane.just_joined
  local following = previous and previous.after and limits.peek(previous.after)
  if following and is_older(previous, task) and is_older(task, following) then return previous.id, following.id end

  for _ = 1, REACH do
    local late = back and limits.peek(back)
    if not late or not is_older(task, late) then break end
    local early = front and limits.peek(front)
    if not early then break end
    if is_older(task, early) then return front ~= lane.first and early.before, front end
    front, back, behind = early.after, back ~= lane.first and late.before, back
  end
  return back, behind
end

local function connect(limits, lane, before, after)
  local earlier, later = before and limits.task(before), before and after and limits.task(after)
  if earlier then earlier.after = after else lane.first = after end
  if later then later.before = before elseif not after then lane.last = before end
end

-- A task's first lane is in dispatch order. Later ones are in order of arrival, or the oldest key would always go first.
-- With `ahead`, it goes right behind that task.
local function join_line(limits, lane, task, ahead)
  local before, after = ahead and ahead.id or lane.last, ahead and ahead.after
  if task.passed == 0 then before, after = find_place(limits, lane, task) end
  connect(limits, lane, before, task.id)
  connect(limits, lane, task.id, after)
  lane.limit.waiting = lane.limit.waiting + 1
end

-- Whether a task's record says that it is held back, although its line does not have it. A failed script can leave one.
local function is_stray(limits, task)
  local held_by = task.fields and task.lanes[task.passed + 1]
  if not held_by or limits.lane(held_by).first == task.id then return false end
  local earlier = task.before and limits.task(task.before)
  return not (earlier and earlier.after == task.id)
end

local function leave_line(limits, lane, task)
  connect(limits, lane, lane.first ~= task.id and task.before, task.after)
  task.before, task.after, lane.limit.waiting = nil, nil, math.max(lane.limit.waiting - 1, 0)
end

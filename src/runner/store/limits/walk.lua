-- Visiting the held-back tasks in steps, lane by lane. A cursor is empty at first. Later it has three MessagePack values: a
-- lane's name, the id of the last task that was visited, and the id of the next one in its line.
--
-- A *lane* is one key of a limit. *Held-back* tasks wait in its *line*, a list that is linked by each task's `after`.
--#include "../includes/lists.lua"
--#include "task_record.lua"

-- The task with this id, if there is one and it still waits in this lane's line.
local function task_in_line(limits, lane_name, id)
  local task = id and limits.task(id)
  return task and is_held_back(task) and next_lane(task) == lane_name and task
end

-- The task at which a walk goes on within the cursor's lane, if any. The line may have changed since the last step.
local function resume_walk(limits, lane_name, visited_id, following_id)
  if not following_id then return nil end
  local following = task_in_line(limits, lane_name, following_id)
  local visited = task_in_line(limits, lane_name, visited_id)
  if following then return following end
  if visited then return task_in_line(limits, lane_name, visited.after) end
  -- Both have left the line, so it has most likely moved past them.
  return task_in_line(limits, lane_name, limits.lane(lane_name).first)
end

-- Visits at most `most` tasks, within the budget of bytes. `visit` gets a task and its list of fields, and may remove it.
-- Returns the next cursor, or nil at the end.
local function walk_held(limits, cursor, most, visit)
  local lane_name, visited_id, following_id = cmsgpack.unpack(cursor)
  local task = resume_walk(limits, lane_name, visited_id, following_id)
  local bytes_left = BUDGET_BYTES
  for count = 1, most do
    if not task then
      lane_name = redis.call('ZRANGE', limits.keys.held, '(' .. (lane_name or ''), '+', 'BYLEX', 'LIMIT', 0, 1)[1]
      if not lane_name then return nil end
      task = task_in_line(limits, lane_name, limits.lane(lane_name).first)
    end

    -- A lane that has lost its records has no task, but still uses a step.
    visited_id = task and task.id
    following_id = task and task.after
    if task then
      local fields = limits.list_fields(task)
      bytes_left = bytes_left - size_of(fields)
      visit(task, fields)
    end

    if count == most or bytes_left <= 0 then return cmsgpack.pack(lane_name, visited_id, following_id) end
    task = task_in_line(limits, lane_name, following_id)
  end
end

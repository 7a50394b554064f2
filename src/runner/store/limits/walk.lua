-- Visits at most `most` held-back tasks, lane by lane, or 1 MiB. `visit` gets a task's record and fields, and may remove it.
-- Returns the next cursor, or nil at the end. It has the lane, the last task that was visited, and the next one in its line.
--#include "../includes/lists.lua"

local function walk_held(limits, cursor, most, visit)
  local name, previous, following = cmsgpack.unpack(cursor)
  local function held_back(id)
    local task = id and limits.task(id)
    return task and task.fields and task.lanes[task.passed + 1] == name and task
  end

  local task, bytes_left = nil, BUDGET_BYTES
  if following then
    task, previous = held_back(following), held_back(previous)
    -- If both have left the line, it has most likely moved past them.
    task = task or held_back(previous and previous.after or not previous and limits.lane(name).first)
  end
  for count = 1, most do
    if not task then
      name = redis.call('ZRANGE', limits.keys.held, '(' .. (name or ''), '+', 'BYLEX', 'LIMIT', 0, 1)[1]
      if not name then return nil end
      task = held_back(limits.lane(name).first)
    end
    local after, fields = task and task.after, task and limits.list_fields(task.id, task.fields)
    if task then
      bytes_left = bytes_left - size_of(fields)
      visit(task, fields)
    end
    if count == most or bytes_left <= 0 then return cmsgpack.pack(name, task and task.id, after) end
    task = held_back(after)
  end
end

-- What follows when a task ends. Every script that ends tasks includes this, and has `QueueKeys::ended_keys` last in KEYS.
-- Loading it must run no command: a purge in another slot includes it without those keys, and ends no task.

local maybe_limited = {}

-- Call this for each task before removing it. It may fail, and writes nothing that a second call would repeat.
-- `outcome` is 'succeeded', 'dead' or 'cancelled'. `fields` are the entry's names and values, or just its workflow tag.
-- `detail` is the task's result or error, if it has one.
local function task_ended(task_id, outcome, fields, detail)
  workflow.ended(task_id, outcome, fields, detail)
  if used_limits() then maybe_limited[#maybe_limited + 1] = task_id end
end

-- Ends a task if a limit holds it back, and returns its fields.
local function cancel_held_back(task_id)
  local task = used_limits() and opened_limits.task(task_id)
  if not task or not task.fields then return nil end
  opened_limits.remove(task)
  task_ended(task_id, 'cancelled', task.fields)
  return task.fields
end

-- Call this once, after the last `task_ended`.
local function finish_ended()
  workflow.commit()
  if not opened_limits then return end
  for _, id in ipairs(hand_over(opened_limits, KEYS[#KEYS], maybe_limited)) do opened_limits.task_ended(id) end
  opened_limits.commit()
end


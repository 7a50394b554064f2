-- What follows when a task ends. Every script that ends tasks includes this, and is called by `QueueKeys::eval_ending`.
-- Loading it must run no command: a purge in another slot includes it without the queue's keys, and ends no task.
--#include "../limits/hand_over.lua"
--#include "../limits/opened.lua"
--#include "../workflow/effects.lua"

-- The ids of tasks that may have permits; and the lanes, entries and ids of those that may be holders.
local maybe_limited, holder_lanes, holder_entries, holder_ids = {}, {}, {}, {}

-- Call this for each task before removing it. It may fail, and writes nothing that a second call would repeat.
-- `outcome` is 'succeeded', 'dead' or 'cancelled'. `fields` are the entry's names and values, or just its workflow tag.
-- `detail` is the task's result or error, if it has one. `lane` and `entry` are those of its permit, if it names one lane.
local function task_ended(task_id, outcome, fields, detail, lane, entry)
  workflow.ended(task_id, outcome, fields, detail)
  if not (opened_limits or used_limits()) then return end
  if lane then
    local at = #holder_lanes + 1
    holder_lanes[at], holder_entries[at], holder_ids[at] = lane, entry, task_id
  else
    maybe_limited[#maybe_limited + 1] = task_id
  end
end

-- Ends a task if a limit holds it back, and returns its fields.
local function cancel_held_back(task_id)
  local task = used_limits() and opened_limits.task(task_id)
  if not task or not task.fields then return nil end
  local fields = opened_limits.remove(task)
  task_ended(task_id, 'cancelled', fields)
  return fields
end

-- Call this once, after the last `task_ended`.
local function finish_ended()
  workflow.commit()
  if not opened_limits then return end
  if holder_lanes[1] then hand_over(opened_limits, holder_lanes, holder_entries, holder_ids, maybe_limited) end
  for _, id in ipairs(maybe_limited) do opened_limits.task_ended(id) end
  opened_limits.commit()
end

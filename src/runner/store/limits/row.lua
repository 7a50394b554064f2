--#include "lane_name.lua"
--#include "task_record.lua"

-- The lane (one key of a limit) that a held-back task waits for. A task with two keyed limits may wait in a lane for that pair
-- of keys. This then returns the concurrency lane if all its permits are taken, or else the rate lane.
local function blocking_lane(records, task)
  local lane = records.lane(next_lane(task))
  if not lane.is_pair then return lane end

  local concurrency_name, rate_name = split_pair(lane.name)
  local concurrency_lane = records.lane(concurrency_name)
  if concurrency_lane.admitted >= concurrency_lane.limit.burst then return concurrency_lane end
  return records.lane(rate_name)
end

-- The inspector's row for a held-back task: its state, its entry, its lane, and why it waits. The reason is the limit, with
-- either the task that last got a permit or the end of a postponement.
local function limited_row(records, task, fields)
  local lane = blocking_lane(records, task)
  local stored_limit = redis.call('HGET', records.keys.limits, limit_of_lane(lane.name))
  -- The limit's record, the task's id, and the end of the postponement. False keeps the position of a missing value.
  local reason = {stored_limit, lane.latest, false}
  if lane.admitted == 0 and lane.postponed_until then reason = {stored_limit, false, lane.postponed_until} end
  return {'limited', {task.first_entry, fields}, lane.name, reason}
end

--#include "lane_name.lua"
--#include "task_record.lua"

-- The lane that a held-back task waits for. Behind others with the same pair of keys, that is the full one of the two.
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
  local reason = {stored_limit, lane.latest, false}
  if lane.admitted == 0 and lane.postponed_until then reason = {stored_limit, false, lane.postponed_until} end
  return {'limited', {task.first_entry, fields}, lane.name, reason}
end

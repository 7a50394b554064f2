--#include "records.lua"

-- The inspector's row for a held-back task.
local function limited_row(records, task, fields)
  local lane = records.lane(task.lanes[task.passed + 1])
  -- Behind others with the same pair of keys, it waits for the limit that is full.
  local first, second = split_pair(lane.name)
  if first then lane = records.lane(records.lane(first).admitted < lane.limit.burst and second or first) end
  local limit = redis.call('HGET', records.keys.limits, (limit_of_lane(lane.name)))
  local postponed = lane.admitted == 0 and lane.postponed_until or false
  return {'limited', {task.first_entry, fields}, lane.name, {limit, not postponed and lane.latest or false, postponed}}
end

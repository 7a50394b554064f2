--#include "records.lua"

-- The inspector's row for a held-back task.
local function limited_row(records, task, fields)
  local lane = records.lane(task.lanes[task.passed + 1])
  local limit = redis.call('HGET', records.keys.limits, (limit_of_lane(lane.name)))
  return {'limited', {task.first_entry, fields}, lane.name, {limit, lane.latest or false}}
end

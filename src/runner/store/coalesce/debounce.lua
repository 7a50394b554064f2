-- Sets a lane's quiet time by a rule, for a last dispatch at this time in Unix µs. It ends by `deadline`, which counts from
-- `held_since`. Release e903b6a8 did not store that.
local function set_quiet_time(lane, rule, dispatched_at)
  local quiet, at_most = string.match(rule or '0,0', '(%d+),(%d+)')
  lane.deadline = lane.held_since and lane.held_since + 1000 * at_most or math.min(lane.deadline, dispatched_at + 1000 * at_most)
  lane.quiet_until = quiet ~= '0' and math.min(dispatched_at + 1000 * quiet, lane.deadline) or nil
end

-- Applies a changed rule to a lane whose quiet time has not ended.
local function correct_quiet_time(limits, lane)
  local last = lane.quiet_until and lane.quiet_until > limits.now and lane.last and limits.peek(lane.last)
  if not last then return end
  set_quiet_time(lane, lane.limit.coalescing, math.min(1000 * string.match(last.first_entry, '%d+') + 1000, limits.now))
end

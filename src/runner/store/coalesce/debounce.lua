-- A debounced key admits no task until it has had no dispatch for its quiet time, or until its longest wait has passed.
--
-- A *lane* is the key's record. Its limit's *rule* has both durations, and the longest wait counts from `held_since`.
--#include "../limits/lane_list.lua"

-- Sets a lane's quiet time by its limit's rule, for a last dispatch at this time in Unix µs.
local function set_quiet_time(lane, dispatched_at)
  local quiet_ms, longest_ms = read_rule(lane.limit.coalescing)
  if lane.held_since then
    lane.deadline = lane.held_since + 1000 * longest_ms
  else
    -- A record in the older storage format 4 has only the deadline, so a new rule can only bring that forward.
    lane.deadline = math.min(lane.deadline, dispatched_at + 1000 * longest_ms)
  end

  if quiet_ms == 0 then
    lane.quiet_until = nil
  else
    lane.quiet_until = math.min(dispatched_at + 1000 * quiet_ms, lane.deadline)
  end
end

-- Applies a changed rule to a lane whose quiet time has not ended.
-- The last task that waits in the lane gives the time of the last dispatch.
local function correct_quiet_time(limits, lane)
  local is_quiet = lane.quiet_until and lane.quiet_until > limits.now
  if not is_quiet then return end
  local last = lane.last and limits.peek(lane.last)
  if not last then return end

  -- An entry's id has its time in whole ms. Rounding up keeps the quiet time from ending early.
  local dispatched_ms = string.match(last.first_entry, '%d+') + 1
  set_quiet_time(lane, math.min(1000 * dispatched_ms, limits.now))
end

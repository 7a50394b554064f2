-- How many permits a lane has left, and how a task takes one and gives it back.
--
-- A concurrency limit's permit lasts until the task ends. A rate limit's lasts until the task's start is *charged*, which adds
-- 1 to the lane's `spent`. Until then the permit reserves a part of the burst, so that admitted tasks cannot pile up. `spent`
-- falls steadily, by 1 in each `interval` µs. For a concurrency limit, `spent` and `interval` are 0.
--
-- A *lane* is one key of a limit. Its limit's `burst` is how many permits it has, and `admitted` counts those that are taken. A
-- task has passed the first `task.passed` of its lanes.
--#include "lane_name.lua"
--#include "lane_record.lua"

local function open_permits(records)
  local permits = {}

  -- Adds `change` to the number of taken permits, in the lane and in its limit's total.
  local function count_admitted(lane, change)
    lane.admitted = math.max(lane.admitted + change, 0)
    -- A pair's lane only queues tasks in front of two keyed limits (see pairs.lua), so its permits are not in the total.
    if not lane.is_pair then lane.limit.admitted = math.max(lane.limit.admitted + change, 0) end
  end

  -- Adds `change` to the reference count of each lane's limit. writer.lua deletes a limit without users.
  local function count_users(lane_names, change)
    for i = 1, #lane_names do
      local limit = records.limit_of(lane_names[i])
      limit.users = limit.users + change
    end
  end

  -- Replaces a task's lanes. Their limits' records are kept for as long as a task has them.
  function permits.set_lanes(task, names)
    count_users(task.lanes, -1)
    count_users(names, 1)
    task.lanes = names
  end

  -- Stops counting a removed task among the users of its limits.
  function permits.forget_user(task) count_users(task.lanes, -1) end

  -- How many tasks may start now, including those that have a permit. It can be a fraction.
  function permits.allowance(lane)
    local FAST_INTERVAL_US, ROUNDING_ERROR = 100000, 1e-9
    local limit = lane.limit
    local left = limit.burst - lane.spent
    -- With a burst of 1, a fast rate admits half an interval early, to make up for the trip to a worker. A concurrency
    -- limit of 1 also gets here, but half a permit admits no task.
    if limit.burst == 1 and limit.interval <= FAST_INTERVAL_US then return left + 0.5 end
    return left + ROUNDING_ERROR
  end

  -- How many more permits the lane can give now. It can be a fraction, or negative.
  function permits.room(lane)
    if held_until(lane) > records.now then return 0 end
    return permits.allowance(lane) - lane.admitted
  end

  -- Whether a task may take a permit now. It must not overtake the lane's line, unless this is the lane in which it has
  -- already waited for its `turn`.
  function permits.is_free(lane, turn)
    if has_line(lane) and lane ~= turn then return false end
    return permits.room(lane) >= 1
  end

  -- Gives a task the permit of its next lane.
  function permits.grant(lane, task)
    -- The lane may store the entry id of the last task that it admitted, its *holder*. Loading that task moves the id into the
    -- task's own record, so that the lane can drop it.
    if has_holder(lane) then records.task(lane.latest) end
    lane.entry = false
    lane.latest = task.id
    count_admitted(lane, 1)
    task.passed = task.passed + 1

    -- A coalescing key's wait is over.
    lane.quiet_until = nil
    lane.postponed_until = nil
    lane.place = nil
  end

  -- Gives back all of a task's permits but the first `kept`.
  function permits.release(task, kept)
    for i = kept + 1, task.passed do
      local lane = records.lane(task.lanes[i])
      local was_released_at_start = task.has_started and is_rate(lane)
      if not was_released_at_start then count_admitted(lane, -1) end
    end
    task.passed = kept
    task.has_started = false
  end

  -- Charges the start of a task that has all its permits to its rate limits. It is safe to repeat.
  function permits.charge(task)
    if task.has_started or task.passed < #task.lanes then return end
    for _, name in ipairs(task.lanes) do
      local lane = records.lane(name)
      if is_rate(lane) then count_admitted(lane, -1) end
      -- A rate limit that was removed has no interval.
      if lane.limit.interval > 0 then lane.spent = lane.spent + 1 end
    end
    task.has_started = true
  end

  return permits
end

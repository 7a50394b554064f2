-- A lane's *timer* says when timers.lua has to visit it: to admit a task, or to delete its record. Times are Unix µs.
--
-- A *lane* is one key of a limit, and tasks wait in its *line*. A rate limit regains room for one task every `interval` µs.
--#include "../includes/emptied.lua"
--#include "lane_record.lua"
--#include "scores.lua"

local function open_timers(records, permits, writer)
  local timers = {}
  local now, keys = records.now, records.keys

  -- A clean-up is not urgent, so those of one second share a visit.
  local function next_whole_second(time) return math.ceil(time / 1000000) * 1000000 end

  -- When the first task in the lane's line can be admitted.
  local function admission_time(lane)
    -- This is in the future only for a key that is debounced or postponed.
    local opens_at = held_until(lane)
    if opens_at <= now then
      local missing_room = math.max(1 - permits.room(lane), 0)
      return now + missing_room * lane.limit.interval
    end
    -- Keep an earlier timer. An instance that woke for it and found none due would assume that another one runs the timers.
    if lane.timer > now then return math.min(lane.timer, opens_at) end
    return opens_at
  end

  -- When to check whether a coalescing key still has to remember its last run, which keeps older tasks from running. A backlog
  -- can need that for long, so the pause is twice the time since the run. A timer that is not due yet stays.
  local function forgetting_time(lane)
    local ONE_HOUR = 3.6e9
    if lane.timer > now then return lane.timer end
    local pause = math.min(2 * math.abs(now - lane.ended_at), ONE_HOUR)
    return next_whole_second(now + pause + 1)
  end

  -- When the lane needs its next visit, or 0 if it needs none.
  local function timer_of(lane)
    local waits_only_for_time = has_line(lane) and lane.admitted < lane.limit.burst
    if waits_only_for_time then return admission_time(lane) end
    -- The start or the end of an admitted task will load the lane.
    if lane.admitted > 0 then return 0 end
    -- A coalescing key still remembers its last run.
    if lane.newest then return forgetting_time(lane) end
    -- The record is deleted once the burst has refilled.
    if lane.spent > 0 then return next_whole_second(now + lane.spent * lane.limit.interval) end
    return 0
  end

  -- The µs until the first stored timer, or false if there is none.
  function timers.time_to_next()
    local score = call_or({}, 'ZRANGE', keys.timers, 0, 0, 'WITHSCORES')[2]
    if not score then return false end
    return math.max(math.floor(score - now), 0)
  end

  -- Wakes the instances if a new timer is clearly earlier than the one that they wait for.
  local function announce(time)
    local TOLERANCE_US = 1000
    local awaited_in = timers.time_to_next() or math.huge
    if time - now + TOLERANCE_US >= awaited_in then return end
    -- If the user may not publish, an instance finds the timer within a second.
    redis.pcall('PUBLISH', 'taskrunner:wake:' .. keys.limits, 'timer')
  end

  -- Stores the timers of all loaded lanes, and announces the earliest unless `is_quiet`. Returns the names of the lanes whose
  -- timer the caller has to remove.
  function timers.set_all(is_quiet)
    local scores, obsolete = {}, {}
    local earliest = math.huge
    for name, lane in pairs(records.lanes) do
      local time = timer_of(lane)
      if time > 0 then
        scores[name] = to_score(time)
        earliest = math.min(earliest, time)
      elseif lane.timer > 0 then
        table.insert(obsolete, name)
      end
      lane.timer = time
    end

    if next(scores) and not is_quiet then announce(earliest) end
    writer.save_scores(keys.timers, scores)
    return obsolete
  end

  return timers
end

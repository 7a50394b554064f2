-- A lane's record in the hash `limit-lanes`. It has these values, with a space between them. A missing value is empty.
--
--   entry              the id of the holder's entry, if the lane has a holder; see `has_holder`
--   first              the id of the first task in its line
--   latest             the id of the task that got its last permit
--   admitted           how many of its permits are taken
--   last               the id of the last task in its line; it means nothing if `first` is empty
--
--   timer              its score in `limit-timers`, or 0
--   spent              how much of its burst recent starts have used up; this shrinks at the limit's rate
--   saved_at           when `spent` had that value
--
--   quiet_until        the end of a debounced key's quiet time
--   deadline           the latest time to which further dispatches can extend that
--   place              the id of the first entry in a series that have replaced each other in the stream
--
--   held_since         the time from which the deadline counts
--   postponed_until    until when a task has postponed its key
--
--   newest             the order of the newest task that has run; see ../coalesce/order.lua
--   ended_at           when the last run ended
--
-- Times are Unix µs. Empty groups at the end are left out. Only a coalescing key has the last three groups, which
-- ../coalesce.rs explains.
--
-- Add a new value at the very end, since stored records are read by position, and name it in tests/server/tasks/shortcuts/snapshot.lua.
-- If the value must keep the record of an idle lane from being deleted, also add it to `is_needed` in writer.lua.
--
-- A *lane* is one key of a limit. Tasks wait in its *line* for a *permit* to run.
--#include "../../../lua/time.lua"

-- Whether the lane's `latest` task is its *holder*. The lane then names that task's entry, and the task's record may be stale.
local function has_holder(lane) return lane.entry ~= false end

-- Whether any task waits in the lane's line.
local function has_line(lane) return lane.first and true or false end

-- Whether a coalescing key has a quiet time. It keeps that until its next task gets the permit.
local function is_debouncing(lane) return lane.quiet_until ~= nil end

-- Until when a coalescing key admits no task, because it is debounced or postponed. 0 if it is neither.
local function held_until(lane) return math.max(lane.quiet_until or 0, lane.postponed_until or 0) end

-- Reads the last three groups of a record into the lane.
-- `text` is the rest of the record after `saved_at`.
local function decode_coalescing(lane, text)
  local quiet_until, deadline, place, held_since, postponed_until, newest, ended_at =
    string.match(text, ' (%d*) (%d*) (%S*) ?(%d*) ?(%d*) ?(%S*) ?(%d*)')
  if quiet_until ~= '' then
    lane.quiet_until = tonumber(quiet_until)
    lane.deadline = tonumber(deadline)
    lane.held_since = tonumber(held_since)
  end
  if place ~= '' then lane.place = place end
  if postponed_until ~= '' then lane.postponed_until = tonumber(postponed_until) end
  if newest ~= '' then
    lane.newest = newest
    lane.ended_at = tonumber(ended_at)
  end
end

-- Returns a lane as it is `now`, with false for a missing `entry`, `latest`, `first` or `last`.
-- Without a stored record, the lane is empty.
local function decode_lane(stored, limit, now)
  local EMPTY_LANE = '   0 '
  local entry, first, latest, admitted, last, timer, spent, saved_at, coalescing =
    string.match(stored or EMPTY_LANE, '^(%S*) (%S*) (%S*) (%d+) (%S*) ?(%d*) ?(%S*) ?(%d*)(.*)')
  local is_line_stored = first ~= ''
  local lane = {
    limit = limit,
    entry = entry ~= '' and entry,
    latest = latest ~= '' and latest,
    first = is_line_stored and first,
    last = is_line_stored and last,
    -- writer.lua uses this to tell whether the line has appeared or emptied.
    had_line = is_line_stored,
    admitted = tonumber(admitted),
    timer = tonumber(timer) or 0,
    spent = 0,
  }

  if saved_at ~= '' and spent ~= '0' and limit.interval > 0 then
    -- The burst may have been lowered since. The half is for an early start; see `allowance` in permits.lua.
    local spent_then = math.min(tonumber(spent), limit.burst + 0.5)
    local refilled = math.max(now - saved_at, 0) / limit.interval
    lane.spent = math.max(spent_then - refilled, 0)
  end
  if coalescing ~= '' then decode_coalescing(lane, coalescing) end
  return lane
end

-- The last three groups of a record, with a space before each value. It works backwards, to leave out empty groups at the end.
local function encode_coalescing(lane)
  local tail = ''
  if lane.newest then tail = string.format(' %s %.0f', lane.newest, lane.ended_at) end

  local has_held_since = lane.quiet_until and lane.held_since
  if has_held_since or lane.postponed_until or tail ~= '' then
    local held_since = has_held_since and digits(lane.held_since) or ''
    local postponed_until = lane.postponed_until and digits(lane.postponed_until) or ''
    tail = ' ' .. held_since .. ' ' .. postponed_until .. tail
  end

  if not (lane.quiet_until or lane.place or tail ~= '') then return '' end
  -- Two empty values, unless there is a quiet time.
  local quiet_time = '  '
  if lane.quiet_until then quiet_time = string.format(' %.0f %.0f', lane.quiet_until, lane.deadline) end
  return quiet_time .. ' ' .. (lane.place or '') .. tail
end

-- Returns a lane's record. `now` becomes its `saved_at`.
local function encode_lane(lane, now)
  local coalescing = encode_coalescing(lane)
  local rate = ''
  if lane.timer > 0 or lane.spent > 0 then
    rate = string.format(' %.0f %.17g %.0f', lane.timer, lane.spent, now)
  elseif coalescing ~= '' then
    -- The later groups need their positions.
    rate = ' 0 0 0'
  end

  local admitted = string.format('%d', lane.admitted)
  return (lane.entry or '') .. ' ' .. (lane.first or '') .. ' ' .. (lane.latest or '') .. ' ' .. admitted .. ' '
    .. (lane.last or '') .. rate .. coalescing
end

-- The `place` in a stored lane, which is its eleventh value. Nil if it has none.
local function place_in_lane(stored) return string.match(stored, '^' .. string.rep('%S* ', 10) .. '(%d+%-%d+)') end

-- The functions below let hand_over.lua change the front of a record without a pattern, which takes much longer.
-- The *tail* of a record is the part from `admitted` on.

-- Returns a stored lane's `first` and its tail. Nil if the lane names another entry, or its record is truncated.
local function split_lane(stored, entry)
  local find, sub = string.find, string.sub
  local after_entry = find(stored, ' ', 1, true)
  if not after_entry or sub(stored, 1, after_entry - 1) ~= entry then return nil end

  local after_first = find(stored, ' ', after_entry + 1, true)
  local after_latest = after_first and find(stored, ' ', after_first + 1, true)
  if not after_latest then return nil end
  return sub(stored, after_entry + 1, after_first - 1), sub(stored, after_latest + 1)
end

-- The text with which the tail starts if this many permits are taken.
local function tail_prefix(admitted) return admitted .. ' ' end

local function has_prefix(tail, prefix) return string.find(tail, prefix, 1, true) == 1 end

-- The record with these first three values, and a tail from `split_lane`.
local function join_lane(entry, first, latest, tail) return entry .. ' ' .. (first or '') .. ' ' .. latest .. ' ' .. tail end

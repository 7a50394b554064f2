-- The stored form of a lane, and what else a script needs to change records without records.lua.
--#include "../../../lua/time.lua"

-- When a permit is first checked, in µs.
local FIRST_CHECK = 1000000
-- Larger fields are stored apart from their task's record, which is rewritten whenever a neighbour changes.
local INLINE_BYTES = 1024
local EMPTY_LANE = '   0 '

local function to_score(micros) return digits(math.ceil(micros)) end

-- Reads a lane's record, if there is one. `first` and `last` are the ends of its line, and `latest` is the task that got its
-- last permit. If that task is the lane's holder, `entry` is its entry's id.
-- `spent` is the part of its burst that recent starts have used up. It shrinks at the limit's rate.
-- ../coalesce.rs explains the other values. Older releases ignore those that they do not know.
local function decode_lane(stored, limit, now)
  local entry, first, latest, admitted, last, timer, spent, at, rest =
    string.match(stored or EMPTY_LANE, '^(%S*) (%S*) (%S*) (%d+) (%S*) ?(%d*) ?(%S*) ?(%d*)(.*)')
  local lane = {limit = limit, admitted = tonumber(admitted), spent = 0, timer = tonumber(timer) or 0, was_listed = first ~= '',
    entry = entry ~= '' and entry, first = first ~= '' and first, last = first ~= '' and last, latest = latest ~= '' and latest}
  if at ~= '' and spent ~= '0' and limit.interval > 0 then
    lane.spent = math.max(math.min(tonumber(spent), limit.burst + 0.5) - math.max(now - at, 0) / limit.interval, 0)
  end
  if rest == '' then return lane end
  local quiet_until, deadline, place, held_since, postponed_until, newest, ended_at =
    string.match(rest, ' (%d*) (%d*) (%S*) ?(%d*) ?(%d*) ?(%S*) ?(%d*)')
  if quiet_until ~= '' then lane.quiet_until, lane.deadline, lane.held_since = tonumber(quiet_until), tonumber(deadline), tonumber(held_since) end
  if postponed_until ~= '' then lane.postponed_until = tonumber(postponed_until) end
  if newest ~= '' then lane.newest, lane.ended_at = newest, tonumber(ended_at) end
  lane.place = place ~= '' and place
  return lane
end

local function encode_lane(lane, now)
  local rest, held_since = '', lane.quiet_until and lane.held_since
  if held_since or lane.postponed_until or lane.newest then
    rest = ' ' .. (held_since and digits(held_since) or '') .. ' ' .. (lane.postponed_until and digits(lane.postponed_until) or '')
      .. (lane.newest and string.format(' %s %.0f', lane.newest, lane.ended_at) or '')
  end
  if lane.quiet_until or lane.place or rest ~= '' then
    rest = (lane.quiet_until and string.format(' %.0f %.0f ', lane.quiet_until, lane.deadline) or '   ') .. (lane.place or '') .. rest
  end
  local times = (lane.timer > 0 or lane.spent > 0) and string.format(' %.0f %.17g %.0f', lane.timer, lane.spent, now)
  return (lane.entry or '') .. ' ' .. (lane.first or '') .. ' ' .. (lane.latest or '') .. string.format(' %d ', lane.admitted)
    .. (lane.last or '') .. (times or rest ~= '' and ' 0 0 0' or '') .. rest
end

-- Tells an outage from a crash. While nobody reaches the server, the entries of healthy instances become idle, too.
--
-- Every instance looks for idle entries regularly while any are pending, so a gap between two looks may have been an outage.
-- For a short grace after it, the gap is not counted as idle time. By then every live instance has sent a heartbeat.
--
-- The record has the Unix ms of the last look, of the start of the gap and of the end of the grace, and the number of gaps.
--#include "../../../lua/time.lua"

-- An outage that lasts longer is no longer recognized.
local RECORD_LASTS = 7 * 24 * 3600 * 1000
-- Gaps count together if each begins in the grace of the one before, and the instance has lived through it. They are limited,
-- since on a slow network every pause between two looks can be a gap.
local MOST_GAPS = 3

-- Records a look. `times` has the `longest_gap` that is no outage, the `grace`, and for how long the instance is `running`, in ms.
-- Returns for how many ms the silence of an instance is excused, and within how many ms to look again. Both are nil outside a grace.
local function note_look(key, now, times, has_pending)
  local longest_gap, grace = times.longest_gap, times.grace
  local stored = redis.pcall('GET', key)
  local numbers = {string.match(type(stored) == 'string' and stored or '', '^(%d+) (%d+) (%d+) (%d+)$')}
  local last, gap_began = tonumber(numbers[1]) or now, tonumber(numbers[2]) or 0
  local grace_ends, gaps = tonumber(numbers[3]) or 0, tonumber(numbers[4]) or 0

  local was_in_grace = last < grace_ends
  if now - last > (was_in_grace and grace / 2 or longest_gap) then
    local continues = was_in_grace and now - last <= times.running and gaps < MOST_GAPS
    if not continues then gap_began, gaps = last, 0 end
    grace_ends, gaps = now + grace, gaps + 1
  end
  -- If the last look is in the future, the clock has been set back.
  if not has_pending or last > now then grace_ends = 0 end

  local record = table.concat({digits(now), digits(gap_began), digits(grace_ends), digits(gaps)}, ' ')
  -- A grace that is not recorded would begin again at each look.
  if redis.pcall('SET', key, record, 'PX', RECORD_LASTS).err or now >= grace_ends then return nil, nil end
  return now - gap_began, math.ceil(math.min(grace / 5, grace_ends - now))
end

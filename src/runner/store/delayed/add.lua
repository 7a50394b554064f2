--#include "../../../lua/time.lua"

-- Adds a delayed task that is due at this time in Unix µs, with which its id begins. `DelayedDraft` has the two parts.
-- If the rest of the id starts with `c`, the task coalesces, and the next 13 digits become `now`, the time of its dispatch.
-- Returns its score and its id.
local function add_delayed(set, now, due, before_time, after_time)
  if string.sub(before_time, 1, 1) == 'c' then
    local high, middle, low = math.floor(now / 2 ^ 40), math.floor(now / 2 ^ 24) % 2 ^ 16, now % 2 ^ 24
    before_time = string.format('c%03x-%04x%06x', high, middle, low) .. string.sub(before_time, 16)
  end
  local ms, fraction = (due - math.fmod(due, 1000)) / 1000, math.fmod(due, 1000000)
  local seconds = (due - fraction) / 1000000
  local score = string.format('%.0f.%06d', seconds, fraction)
  local head = string.format('{"id":"%08x-%04x-8%03x-', math.floor(ms / 65536), ms % 65536, fraction % 1000)
  redis.call('ZADD', set, score, head .. before_time .. digits(seconds + math.min(fraction, 1)) .. after_time)
  return score, string.match(head .. before_time, '^{"id":"([^"]+)')
end

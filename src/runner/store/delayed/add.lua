-- Adds tasks to a sorted set of delayed tasks. A task's id is a UUID that starts with its due time, so the id implies its score.
-- Only a follow-up brings a whole id, which must not depend on the time.
--#include "../../../lua/time.lua"
--#include "../includes/messages.lua"
--#include "../includes/retry_field.lua"

-- The first three groups of the UUID for a task that is `due` at a time in Unix µs: 12 hex digits of Unix ms, the UUID version
-- 8, and 3 hex digits of the remaining µs.
local function id_start_at(due)
  local micros = math.fmod(due, 1000)
  local ms = (due - micros) / 1000
  return string.format('%08x-%04x-8%03x-', math.floor(ms / 65536), ms % 65536, micros)
end

-- `text` starts with the last two groups of a task's UUID. A leading `c` marks a coalescing task, which a newer one can replace.
-- Its id has to show its age, so the 13 hex digits after the `c` become `now`, in Unix µs. Any other text is returned unchanged.
local function with_dispatch_time(text, now)
  if string.sub(text, 1, 1) ~= 'c' then return text end

  local high = math.floor(now / 2 ^ 40)
  local middle = math.floor(now / 2 ^ 24) % 2 ^ 16
  local low = now % 2 ^ 24
  return string.format('c%03x-%04x%06x', high, middle, low) .. string.sub(text, 16)
end

-- Adds a delayed task, and returns its score and its id. `now` and `due` are in Unix µs. The task's JSON comes in two parts:
-- `before_time` runs from the id's fourth group, or its start, up to the value of the field `time`, and `after_time` follows that value.
local function add_delayed(set, now, due, before_time, after_time)
  local micros = math.fmod(due, 1000000)
  local seconds = (due - micros) / 1000000
  local score = string.format('%.0f.%06d', seconds, micros)
  local seconds_rounded_up = seconds + math.min(micros, 1)

  local from_id = is_derived_id(before_time) and before_time or id_start_at(due) .. with_dispatch_time(before_time, now)
  local member, id = pack_delayed(from_id, digits(seconds_rounded_up), after_time)
  redis.call('ZADD', set, score, member)
  return score, id
end

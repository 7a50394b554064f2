--#include "../../../lua/time.lua"
--#include "../includes/messages.lua"

-- The first three groups of a delayed task's UUID: its due time as 12 hex digits of Unix ms, the version 8, and the remaining µs.
local function id_start_at(due)
  local micros = math.fmod(due, 1000)
  local ms = (due - micros) / 1000
  return string.format('%08x-%04x-8%03x-', math.floor(ms / 65536), ms % 65536, micros)
end

-- Takes a text that starts with the rest of such a UUID. If that starts with `c`, the task coalesces, and the next 13 hex digits
-- become `now`, the time of its dispatch. Returns the new text.
local function with_dispatch_time(text, now)
  if string.sub(text, 1, 1) ~= 'c' then return text end

  local high = math.floor(now / 2 ^ 40)
  local middle = math.floor(now / 2 ^ 24) % 2 ^ 16
  local low = now % 2 ^ 24
  return string.format('c%03x-%04x%06x', high, middle, low) .. string.sub(text, 16)
end

-- Adds a delayed task, and returns its score and its id. `now` and `due` are in Unix µs. `before_time` and `after_time` are the
-- two parts of its JSON, from `DelayedDraft`.
local function add_delayed(set, now, due, before_time, after_time)
  local micros = math.fmod(due, 1000000)
  local seconds = (due - micros) / 1000000
  local score = string.format('%.0f.%06d', seconds, micros)
  local seconds_rounded_up = seconds + math.min(micros, 1)

  local from_id = id_start_at(due) .. with_dispatch_time(before_time, now)
  local member, id = pack_delayed(from_id, digits(seconds_rounded_up), after_time)
  redis.call('ZADD', set, score, member)
  return score, id
end

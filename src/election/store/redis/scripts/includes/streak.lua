-- A streak counts the terms in a row that have failed (the field `streak`), were rejected by a fence (`rejected`), or were
-- unstable (`unstable`). records/streak.rs has the rule. Times are in µs.
--
-- Its first line is `COUNT FIRST LAST LASTED`: how many terms, when the first and the last were counted, and how long the last
-- one lasted. The latest errors follow, one on each line and the newest first. `unstable` has an average as LASTED, and no errors.
--
-- A term's *trial* is how long it must last to end the streak: twice as long as the last counted term, within fixed bounds.
--#include "../../../../../lua/time.lua"

-- Returns a streak's parts as text, or nothing if it is missing or damaged.
local function parse_streak(text)
  local count, first, last, lasted, errors = string.match(text or '', '^(%d+) (%d+) (%d+) (%d+)(.*)$')
  if not count then return end
  return {count = count, first = first, last = last, lasted = lasted, errors = errors}
end

-- Returns a streak's first line.
local function pack_streak(count, first, last, lasted)
  return table.concat({count, first, last, lasted}, ' ')
end

-- Returns LAST, or nil if the streak is missing or damaged.
local function streak_last(text)
  local last = string.match(text or '', '^%d+ %d+ (%d+)')
  return last and tonumber(last)
end

-- Returns LASTED, which ends the line before the errors, or 0 if no line ends in a number.
local function streak_lasted(text)
  return tonumber(text:match('(%d+)\n') or 0)
end

-- Whether the latest term, which began at `began`, has ended the streak: it came after a long pause, or has lasted long enough.
local function has_streak_ended(streak, began, now)
  local LONG_PAUSE = 300000000
  local SHORTEST_TRIAL = 60000000

  local pause = began - streak.last
  if pause > LONG_PAUSE + streak.lasted then return true end

  -- A term that began before the streak's last count is already part of the streak.
  local is_new_term = pause > 0
  local trial = math.min(math.max(SHORTEST_TRIAL, 2 * streak.lasted), LONGEST_TRIAL_US)
  return is_new_term and now - began > trial
end

-- Returns a streak's lines of errors, with this message in front and without the oldest if there are too many.
local function prepend_error(errors, message)
  local KEPT_ERRORS = 10

  local newest = string.gsub(message, '\n', ' ')
  local lines = {newest}
  for line in string.gmatch(errors, '[^\n]+') do
    if #lines < KEPT_ERRORS then table.insert(lines, line) end
  end
  return table.concat(lines, '\n')
end

-- Adds the latest term and its error to the streak in this field, or starts a new streak with them.
local function extend_streak(term_key, field, now, message)
  local stored, since = unpack(redis.call('HMGET', term_key, field, 'since'))
  local began = tonumber(since) or now
  local streak = parse_streak(stored)
  if not streak or has_streak_ended(streak, began, now) then
    streak = {count = 0, first = digits(now), errors = ''}
  end

  -- A very long term is no sign of a repeating fault, so it must not lengthen the next one's trial.
  local lasted = math.max(now - began, 0)
  local is_within_trial = lasted < LONGEST_TRIAL_US
  if not is_within_trial then lasted = 0 end

  local first_line = pack_streak(digits(streak.count + 1), streak.first, digits(now), digits(lasted))
  redis.call('HSET', term_key, field, first_line .. '\n' .. prepend_error(streak.errors, message))
end

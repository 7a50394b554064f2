-- The terms that have failed in a row, or were rejected. records/streak.rs has the format and the rule. Times are in µs.
--#include "../../../../../lua/time.lua"

local SHORT_TERM, LONG_PAUSE, KEPT_ERRORS = 60000000, 300000000, 10

-- The streak, unless the latest term has ended it; and for how long that term has lasted.
local function read_streak(term_key, field, now)
  local stored, began = unpack(redis.call('HMGET', term_key, field, 'since'))
  began = tonumber(began) or now
  local count, since, last, lasted, errors = string.match(stored or '', '^(%d+) (%d+) (%d+) (%d+)(.*)$')
  local has_ended = not count or began - last > LONG_PAUSE + lasted
    or began > tonumber(last) and now - began > math.min(math.max(SHORT_TERM, 2 * lasted), LONGEST_TRIAL_US)
  return not has_ended and {count = count, since = since, errors = errors}, math.max(now - began, 0)
end

local function extend_streak(term_key, field, now, message)
  local streak, lasted = read_streak(term_key, field, now)
  streak = streak or {count = 0, since = digits(now), errors = ''}
  local head = {digits(streak.count + 1), streak.since, digits(now), digits(lasted < LONGEST_TRIAL_US and lasted or 0)}
  local lines = {table.concat(head, ' '), (string.gsub(message, '\n', ' '))}
  for line in string.gmatch(streak.errors, '[^\n]+') do lines[#lines + 1] = line end
  redis.call('HSET', term_key, field, table.concat(lines, '\n', 1, math.min(#lines, 1 + KEPT_ERRORS)))
end

-- A *lane list* names the lanes that a task must pass, and declares their limits. model/limit.rs makes it. Its lines are:
--
--   `coalesce <rule>`     first, if the task coalesces; the rule is `<quiet time in ms>,<longest wait in ms>`
--   `<numbers> <lane>`    for each lane; the numbers are `<count> <period in µs, or 0 for concurrency> <burst>`
--
-- An admitted entry's field `permit` has the same lines for its lanes, after a line with the entry's id.
-- Every line ends with a newline.
--
-- A *lane* is one key of a limit. For a concurrency limit, the *burst* is how many tasks may run at once.
--#include "lane_name.lua"

-- The numbers of a concurrency limit of 1, and those of a limit that was removed.
local ONE_AT_A_TIME, NO_LIMIT = '1 0 1', ''

-- Returns the µs between two starts (0 for concurrency), and the burst. `NO_LIMIT` has an infinite burst.
local function read_numbers(numbers)
  local count, period, burst = string.match(numbers, '(%d+) (%d+) (%d+)')
  if not count then return 0, math.huge end
  return period / count, tonumber(burst)
end

-- Returns the quiet time and the longest wait in ms. Both are 0 without a rule.
local function read_rule(rule)
  local quiet, longest = string.match(rule or '0,0', '(%d+),(%d+)')
  return tonumber(quiet), tonumber(longest)
end

-- Iterates over the numbers and the name of each lane.
local function lanes_in(list) return string.gmatch(list, '(%d+ %d+ %d+) ([^\n]+)') end

-- The numbers that a task's list declares for one of its limits.
local function numbers_in(list, limit_name)
  for numbers, name in lanes_in(list) do
    if is_lane_of(name, limit_name) then return numbers end
  end
  return NO_LIMIT
end

-- The list's rule, or nil if its task does not coalesce.
local function coalescing_rule(list) return string.match(list, '^coalesce (%S+)') end

-- Whether this text may contain the list of a coalescing task. It saves decoding the text.
local function may_coalesce(text) return string.find(text, 'coalesce ', 1, true) end

-- If a task coalesces and has no other limit, returns its rule and its name. `1 0 1` is `ONE_AT_A_TIME`, and a lane's name
-- starts with the task's name and a tab.
local function read_coalescing_only(list) return string.match(list, '^coalesce (%S+)\n1 0 1 ([^\t]*)[^\n]*\n$') end

-- The lane in a list of the form `coalesce <rule>\n1 0 1 <lane>\n`. Cutting it out is quicker than a pattern.
local function only_lane_in(list, rule)
  local prefix_length = #'coalesce ' + #rule + #'\n1 0 1 '
  return string.sub(list, prefix_length + 1, -2)
end

-- The field `permit` for these lanes, without those of removed limits. `limit_of` returns a lane's limit.
local function pack_permit(entry, names, limit_of)
  local permit = entry .. '\n'
  for _, name in ipairs(names) do
    local numbers = limit_of(name).numbers
    if numbers ~= NO_LIMIT then permit = permit .. numbers .. ' ' .. name .. '\n' end
  end
  return permit
end

-- The field `permit` for one lane.
local function pack_single_permit(entry, numbers, name) return entry .. '\n' .. numbers .. ' ' .. name .. '\n' end

-- If a permit's first lane has a concurrency limit of 1, returns the entry's id and that lane.
local function read_exclusive_permit(permit) return string.match(permit, '^(%S+)\n1 0 1 ([^\n]+)') end

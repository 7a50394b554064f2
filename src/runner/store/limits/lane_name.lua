-- The names of limits and lanes. model/limit.rs makes them.
--
--   a limit          `<task name><tab><position>`
--   a lane           `<limit><key>`, where the key is a JSON string, with a SHA-1 for everything beyond 100 characters
--   a pair's lane    `<lane><tab><lane>`; see pairs.lua
--   a lock's lane    `<task name><byte 31><tab>1<the lock's name as a key>`, in which tasks wait for a unique lock
--
-- The position is a digit: 1 for `concurrency_by` or `coalesce_by`, 2 for `rate_limit_by`, 3 for `concurrency` and 4 for
-- `rate_limit`. A task passes its lanes in that order. A function that takes a lane's name also takes a limit's.
--
-- A *lane* is one key of a limit. A task with both keyed limits may also wait in a lane for that *pair* of keys.
local KEYED_CONCURRENCY = 1
local KEYED_RATE = 2
local LAST_POSITION = 4

-- The name of the task that a lane limits.
local function task_of_lane(name) return string.match(name, '^[^\t]*') end

-- The name of a lane's limit.
local function limit_of_lane(name)
  local tab = string.find(name, '\t', 1, true)
  return string.sub(name, 1, tab + 1)
end

local function position_of_lane(name)
  local ASCII_ZERO = 48
  local tab = string.find(name, '\t', 1, true)
  return string.byte(name, tab + 1) - ASCII_ZERO
end

-- Whether a lane belongs to this limit. It is quicker than `limit_of_lane`.
local function is_lane_of(name, limit_name) return string.find(name, limit_name, 1, true) == 1 end

-- Tells a lane's name from a task's id, which has no tab.
local function is_lane_name(text) return string.find(text, '\t', 1, true) ~= nil end

-- Whether a loaded lane belongs to a rate limit. Those have the even positions.
local function is_rate(lane) return lane.position % 2 == 0 end

-- The name of the limit under which a task coalesces.
local function coalescing_limit_name(name_of_task) return name_of_task .. '\t1' end

-- A text that sorts after all lanes of this limit, since a key starts with a quote.
local function end_of_lanes(limit_name) return limit_name .. '~' end

local function pair_name(first, second) return first .. '\t' .. second end

-- The two lanes in the name of a pair's lane. Nil for any other lane.
local function split_pair(name)
  local first_tab = string.find(name, '\t', 1, true)
  local second_tab = first_tab and string.find(name, '\t', first_tab + 1, true)
  if not second_tab then return nil end
  return string.sub(name, 1, second_tab - 1), string.sub(name, second_tab + 1)
end

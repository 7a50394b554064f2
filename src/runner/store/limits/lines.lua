-- Reads the front of some lines: the first ones, and those of the permits that have been held for longest.
-- A *lane* is one key of a limit, and tasks wait in its *line* for a permit. Here, a *holder* is any task that has a permit.
-- KEYS: the index of the retries, the limits' keys.
-- ARGV: the ids of tasks that have been running for long.
-- Returns for each line its lane, its limit, its first task's first entry, its taken permits; a list of some of
-- their holders, each with its id, its last entry and the time of its retry if it waits for one; and until which Unix µs it
-- is debounced or postponed (or 0).
--#include "../../../lua/time.lua"
--#include "lane_name.lua"
--#include "lane_record.lua"
--#include "records.lua"

local retries_index = KEYS[1]
local limit_keys = {limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7]}

local records = limit_records(limit_keys)
local rows = {}
-- For each lane that was read, the list of holders within its row, or false if it has no row.
local holders_by_lane = {}
local seen_tasks = {}

-- Adds a row for the lane if it has a line, unless the lane was read before.
local function add_row(name)
  if holders_by_lane[name] ~= nil then return end
  holders_by_lane[name] = false

  local lane = records.lane(name)
  local first = has_line(lane) and records.peek(lane.first)
  if not first then return end
  local stored_limit = redis.call('HGET', limit_keys.limits, limit_of_lane(name))
  if not stored_limit then return end

  -- `add_holder` fills this list later.
  local holders = {}
  holders_by_lane[name] = holders
  table.insert(rows, {name, stored_limit, first.first_entry, lane.admitted, holders, digits(held_until(lane))})
end

-- Lists an admitted task in the rows of its lanes.
local function add_holder(id)
  if seen_tasks[id] then return end
  seen_tasks[id] = true
  local task = records.peek(id)
  if not task then return end

  for _, name in ipairs(task.lanes) do
    add_row(name)
    local holders = holders_by_lane[name]
    if holders then
      local retry_at = redis.call('ZSCORE', retries_index, id)
      table.insert(holders, {id, task.entry, retry_at})
    end
  end
end

for _, id in ipairs(ARGV) do add_holder(id) end
-- The longer a permit is held, the later its next check.
for _, id in ipairs(redis.call('ZRANGE', limit_keys.checks, -SAMPLE_BUDGET_LINES, -1)) do add_holder(id) end
for _, name in ipairs(redis.call('ZRANGE', limit_keys.held, 0, SAMPLE_BUDGET_LINES - 1)) do add_row(name) end
return rows

-- Reads the front of some lines: the first 100, and those of the permits that have been held for longest.
-- KEYS: the index of the retries, the limits' keys.
-- ARGV: the ids of tasks that have been running for long.
-- Returns for each line its lane, its limit, its first task's first entry, its number of permits; a list of some of
-- their holders, each with its id, its last entry and the time of its retry if it waits for one; and until which Unix µs it
-- is debounced or postponed (or 0).
--#include "../../../lua/time.lua"
--#include "records.lua"

local retries_index = KEYS[1]
local limit_keys = {limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7]}

local SAMPLE, records, lines, rows, seen = 100, limit_records(limit_keys), {}, {}, {}

local function line_of(name)
  if lines[name] == nil then
    local lane = records.lane(name)
    local first = lane.first and records.peek(lane.first)
    local limit = first and redis.call('HGET', limit_keys.limits, (limit_of_lane(name)))
    local held_until = digits(math.max(lane.quiet_until or 0, lane.postponed_until or 0))
    lines[name] = limit and {name, limit, first.first_entry, lane.admitted, {}, held_until} or false
    if limit then rows[#rows + 1] = lines[name] end
  end
  return lines[name]
end

local function add_holder(id)
  local task = not seen[id] and records.peek(id)
  seen[id] = true
  for _, name in ipairs(task and task.lanes or {}) do
    local line = line_of(name)
    if line then table.insert(line[5], {id, task.entry, redis.call('ZSCORE', retries_index, id)}) end
  end
end

for _, id in ipairs(ARGV) do add_holder(id) end
-- The longer a permit is held, the later its next check.
for _, id in ipairs(redis.call('ZRANGE', limit_keys.checks, -SAMPLE, -1)) do add_holder(id) end
for _, name in ipairs(redis.call('ZRANGE', limit_keys.held, 0, SAMPLE - 1)) do line_of(name) end
return rows

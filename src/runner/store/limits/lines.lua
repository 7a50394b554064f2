-- Reads the front of some lines: the first 100, and those of the permits that have been held for longest.
-- KEYS: the index of the retries, the limits' keys.
-- ARGV: the ids of tasks that have been running for long.
-- Returns for each line its lane, its limit, its first task's first entry, its number of permits; a list of some of
-- their holders, each with its id, its last entry and the time of its retry if it waits for one; until which Unix µs it is
-- debounced or postponed (or 0); and the oldest task near its front whose payload an instance could not read (or nil).
--#include "../../../lua/time.lua"
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"
--#include "records.lua"

local retries_index = KEYS[1]
local limit_keys = {limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7]}

local SAMPLE, records, lines, rows, seen = 100, limit_records(limit_keys), {}, {}, {}
local tasks_left, bytes_left = 5 * SAMPLE, 1048576

-- Such a task goes to the back after each offer, so only its id shows its age. It never gets into the line of a key.
local function oldest_unreadable(lane)
  local id, oldest = lane.position > 2 and lane.first, false
  for _ = 1, SAMPLE do
    local task = id and tasks_left > 0 and bytes_left > 0 and records.peek(id)
    if not (task and task.fields) then break end
    tasks_left, bytes_left = tasks_left - 1, bytes_left - size_of_fields(task.fields)
    local counts = value_of(records.list_fields(id, task.fields), 'counts') or ''
    local is_unreadable = string.find(counts, '"unreadable_ms":[1-9]')
    if is_unreadable and (not oldest or time_in_id(id) < time_in_id(oldest)) then oldest = id end
    id = id ~= lane.last and task.after
  end
  return oldest
end

local function line_of(name)
  if lines[name] == nil then
    local lane = records.lane(name)
    local first = lane.first and records.peek(lane.first)
    local limit = first and redis.call('HGET', limit_keys.limits, (limit_of_lane(name)))
    local held_until = digits(math.max(lane.quiet_until or 0, lane.postponed_until or 0))
    lines[name] = limit and {name, limit, first.first_entry, lane.admitted, {}, held_until, oldest_unreadable(lane)} or false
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

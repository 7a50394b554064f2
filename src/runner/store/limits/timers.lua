-- Declares an instance's limits, and admits from the lanes whose timer is due or whose limit has changed.
-- A *lane* is one key of a limit, and tasks wait in its *line*. To *declare* a limit is to report how this instance has
-- configured it; declarations.lua decides whose numbers apply.
-- KEYS: those of `queue`.
-- ARGV: a seed for ids; then the group, and a JSON object with the lane list of each task that the instance runs, or
-- true if it has only the task's name.
-- Returns how many lanes it visited, and the µs until the next timer.
--#include "../coalesce/debounce.lua"
--#include "../coalesce/keyless.lua"
--#include "../coalesce/order.lua"
--#include "../includes/ids.lua"
--#include "../includes/streams.lua"
--#include "declarations.lua"
--#include "lane_list.lua"
--#include "lane_name.lua"
--#include "rules.lua"
--#include "scores.lua"

local queue = {
  stream = KEYS[1], limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7],
  retries = KEYS[8], history = KEYS[9], seed = ARGV[1],
}
local group, json = ARGV[2], ARGV[3]

local limits = open_limits(queue)
local declarations = open_declarations(limits)
local lists_by_task = cjson.decode(json)
local revisited = 0
local oldest_entry

-- Declares what this instance has for a stored limit, if it runs the limit's task.
local function declare(name, limit)
  local list = lists_by_task[task_of_lane(name)]
  if not list then return end

  local is_bare = list == true
  if is_bare and limit.source == 'producer' then
    -- Its numbers stay. This only shows that an instance can run the tasks which it holds back.
    limit.declared = math.floor(limits.now / 1000)
    return
  end
  if is_bare then list = '' end
  declarations.declare({name = name, numbers = numbers_in(list, name), rule = coalescing_rule(list), source = 'worker'})
end

-- After a limit has changed, loads its next lanes that have a line. The commit then admits from them and corrects their timers.
-- `limit.revisit_from` is the cursor, and becomes nil after the last lane.
local function revisit(name, limit)
  while limit.revisit_from and revisited < TIMER_BUDGET_LANES do
    local from, to = '(' .. limit.revisit_from, '(' .. end_of_lanes(name)
    local lane_name = redis.call('ZRANGE', queue.held, from, to, 'BYLEX', 'LIMIT', 0, 1)[1]
    if lane_name then correct_quiet_time(limits, limits.lane(lane_name)) end
    limit.revisit_from = lane_name
    revisited = revisited + 1
  end
end

-- The id of the oldest entry that has not ended, or nil. It is read only once.
local function oldest_unfinished_id()
  if not oldest_entry then
    local start = queue_stream(queue.stream, group).start()
    oldest_entry = redis.call('XRANGE', queue.stream, start, '+', 'COUNT', 1)[1] or {}
  end
  return oldest_entry[1]
end

-- Whether a task that is older than a coalescing key's last run may still reach that key.
local function may_get_older_task(lane)
  local oldest_id = oldest_unfinished_id()
  local has_entries = oldest_id ~= nil
  if has_entries and is_before(oldest_id, id_after(lane.ended_at)) then return true end
  -- A task whose payload no instance could read yet may also turn out to have this key.
  return awaits_keyless(limits, lane, has_entries)
end

local stored_limits = redis.call('HGETALL', queue.limits)
local has_more = false
for i = 1, #stored_limits, 2 do
  local name = stored_limits[i]
  local limit = limits.limit(name)
  declare(name, limit)
  revisit(name, limit)
  if limit.revisit_from then has_more = true end
end

local due = redis.call('ZRANGE', queue.timers, '-inf', to_score(limits.now), 'BYSCORE', 'LIMIT', 0, TIMER_BUDGET_LANES)
for _, name in ipairs(due) do
  local lane = limits.lane(name)
  -- A lane that has lost its record needs this, so that the commit removes its timer.
  lane.timer = limits.now
  if lane.newest and not may_get_older_task(lane) then lane.newest = nil end
end

limits.commit(true)
return {revisited + #due, has_more and 0 or limits.next_timer()}

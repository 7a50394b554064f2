-- Declares an instance's limits, and admits from the lanes whose timer is due or whose limit has changed.
-- KEYS: those of `queue`.
-- ARGV: a seed for ids; then the group, and a JSON object with the lane list of each task that the instance runs.
-- Returns how many lanes it visited, and the µs until the next timer.
--#include "../coalesce/debounce.lua"
--#include "../coalesce/keyless.lua"
--#include "../coalesce/order.lua"
--#include "../includes/ids.lua"
--#include "../includes/streams.lua"
--#include "records.lua"
--#include "rules.lua"

local queue = {
  stream = KEYS[1], limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7],
  retries = KEYS[8], history = KEYS[9], seed = ARGV[1],
}
local group, json = ARGV[2], ARGV[3]

local limits, MOST = open_limits(queue), 200
local keys, declared = limits.keys, cjson.decode(json)
local stored, visited, has_more = redis.call('HGETALL', keys.limits), 0, false
for i = 1, #stored, 2 do
  local name = stored[i]
  local list, limit = declared[string.sub(name, 1, -3)], limits.limit(name)
  local numbers = list and string.match(list, '(%d+ %d+ %d+) [^\t]*' .. string.sub(name, -2))
  if list then limits.declare(name, numbers or '', 'worker', coalescing_rule(list)) end
  while limit.revisit_from and visited < MOST do
    local lane = redis.call('ZRANGE', keys.held, '(' .. limit.revisit_from, '(' .. name .. '~', 'BYLEX', 'LIMIT', 0, 1)[1]
    if lane then correct_quiet_time(limits, limits.lane(lane)) end
    limit.revisit_from, visited = lane, visited + 1
  end
  has_more = has_more or limit.revisit_from
end
local due = redis.call('ZRANGE', keys.timers, '-inf', to_score(limits.now), 'BYSCORE', 'LIMIT', 0, MOST)
local oldest
for _, name in ipairs(due) do
  local lane = limits.lane(name)
  -- Set for a lane that has lost its record too, so that its timer is cleared.
  lane.timer = limits.now
  if lane.newest then
    oldest = oldest or redis.call('XRANGE', queue.stream, queue_stream(queue.stream, group).start(), '+', 'COUNT', 1)[1] or {}
    -- An entry that was in the stream during the key's last run has not ended.
    local awaits_entry = oldest[1] and is_before(oldest[1], id_after(lane.ended_at))
    if not (awaits_entry or awaits_keyless(limits, lane, oldest[1])) then lane.newest = nil end
  end
end
limits.commit(true)
return {visited + #due, has_more and 0 or limits.next_timer()}

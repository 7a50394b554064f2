-- Declares an instance's limits, and admits from the lanes whose timer is due or whose limit has changed.
-- KEYS: those of `queue`.
-- ARGV: a seed for ids; then a JSON object with the lane list of each task that the instance runs.
-- Returns how many lanes it visited, and the µs until the next timer.
--#include "records.lua"
--#include "rules.lua"

local queue = {
  stream = KEYS[1], limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7],
  seed = ARGV[1],
}
local json = ARGV[2]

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
    limit.revisit_from, visited = lane and limits.lane(lane).name, visited + 1
  end
  has_more = has_more or limit.revisit_from
end
local due = redis.call('ZRANGE', keys.timers, '-inf', to_score(limits.now), 'BYSCORE', 'LIMIT', 0, MOST)
-- Set for a lane that has lost its record too, so that its timer is cleared.
for _, name in ipairs(due) do limits.lane(name).timer = limits.now end
limits.commit(true)
return {visited + #due, has_more and 0 or limits.next_timer()}

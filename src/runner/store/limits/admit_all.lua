-- Moves one step of the held-back tasks to the stream, without permits.
-- KEYS: those of `queue`.
-- ARGV: a seed for ids.
-- Returns how many tasks were held back before and after; or nil, without a change, if an instance still has a limit.
--#include "../includes/append.lua"
--#include "lane_list.lua"
--#include "lane_record.lua"
--#include "rules.lua"
--#include "task_record.lua"

local queue = {
  stream = KEYS[1], limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7],
  seed = ARGV[1],
}

local limits = open_limits(queue)
-- An instance declares its limits every second. It would hold the tasks back again, behind the others of their key.
local DECLARED_WITHIN_MS = 3000
-- This loads them into `limits.limits`.
limits.all_limits()
for name, limit in pairs(limits.limits) do
  local is_recent = math.abs(limits.now / 1000 - limit.declared) < DECLARED_WITHIN_MS
  -- The tasks of a lock's line lose nothing by being admitted: they join it again.
  local is_line_of_locks = string.find(name, '\31', 1, true)
  local is_workers_limit = limit.source == 'worker' and limit.numbers ~= NO_LIMIT and not is_line_of_locks
  if is_recent and is_workers_limit then return false end
end

local count = limits.count_held_back()
limits.check_access()
local tasks_left, bytes_left = BUDGET_TASKS, BUDGET_BYTES
local cursor = '+'
while tasks_left > 0 and bytes_left > 0 do
  -- In reverse lexical order, so that later positions come first: a task there is ahead of those that wait for its key.
  local name = redis.call('ZRANGE', limits.keys.held, cursor, '-', 'BYLEX', 'REV', 'LIMIT', 0, 1)[1]
  if not name then break end
  local lane = limits.lane(name)
  cursor = '(' .. name
  tasks_left = tasks_left - 1
  while has_line(lane) and limits.task(lane.first) and tasks_left > 0 and bytes_left > 0 do
    local fields = limits.remove(limits.task(lane.first))
    append(queue, next_id(queue), unpack(fields))
    tasks_left = tasks_left - 1
    bytes_left = bytes_left - size_of_fields(fields)
  end
end
limits.commit(true)
return {count, limits.count_held_back()}

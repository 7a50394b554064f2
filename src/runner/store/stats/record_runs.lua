-- Adds an instance's latest runs to a queue's history, and replaces its report of the runs that are in progress.
-- KEYS: history.
-- ARGV: the host, and its long runs as a JSON list; then for each task its name, how many runs succeeded, how many failed,
-- how many ended in any way, their total time and that of the longest success, both in µs.
--#include "../../../lua/time.lua"
--#include "history.lua"

local history = KEYS[1]
local host, running = ARGV[1], ARGV[2]

local STEP, STEPS, now = 600, 6, server_millis()
-- For how many ms a field is kept after its last change. A task's last runs tell how long it usually takes.
local KEPT_FOR = {running = 60000, task = 32 * 86400000}

-- Returns whether the task is new here. Its steps are separated by commas, the newest first.
local function add_to_task(name, counts)
  local steps, start = {}, math.floor(now / 1000 / STEP) * STEP
  for step in string.gmatch(redis.call('HGET', history, 'task:' .. name) or '', '[^,]+') do steps[#steps + 1] = step end
  local old = {string.match(steps[1] or '', '^' .. digits(start) .. string.rep(' (%d+)', 6) .. '$')}
  if not old[1] then table.insert(steps, 1, '') end
  for i = 1, 4 do old[i] = (old[i] or 0) + counts[i] end
  old[5] = math.max(old[5] or 0, counts[5])
  old[6] = counts[1] ~= '0' and math.floor(now / 1000) or old[6] or 0
  steps[1] = string.format('%.0f' .. string.rep(' %.0f', 6), start, unpack(old))
  return redis.call('HSET', history, 'task:' .. name, table.concat(steps, ',', 1, math.min(#steps, STEPS))) == 1
end

local function delete_outdated()
  local all = redis.call('HGETALL', history)
  for i = 1, #all, 2 do
    local kind, time = string.match(all[i], '^%a+'), tonumber(string.match(all[i + 1], '^%d+') or 0)
    if KEPT_FOR[kind] and math.abs(now - time * (kind == 'task' and 1000 or 1)) > KEPT_FOR[kind] then
      redis.call('HDEL', history, all[i])
    end
  end
end

local totals = {0, 0, 0, 0}
for i = 3, #ARGV, 6 do
  for j = 1, 4 do totals[j] = totals[j] + ARGV[i + j] end
end
local succeeded, failed, runs, micros = unpack(totals)
add_to_history(history, succeeded, failed)

local has_grown = false
for i = 3, #ARGV, 6 do has_grown = add_to_task(ARGV[i], {unpack(ARGV, i + 1, i + 5)}) or has_grown end
if running == '[]' then
  redis.call('HDEL', history, 'running:' .. host)
elseif redis.call('HSET', history, 'running:' .. host, digits(now) .. ' ' .. running) == 1 then
  has_grown = true
end
if has_grown then delete_outdated() end
if runs == 0 then return end

local average, weight = string.match(redis.call('HGET', history, 'average') or '', '^(%d+) (%d+)$')
local total, count = (average or 0) * (weight or 0) + micros, (weight or 0) + runs
-- Earlier runs weigh as much as 100 at most, so that the average follows a change.
redis.call('HSET', history, 'average', string.format('%.0f %.0f', total / count, math.min(count, 100)))

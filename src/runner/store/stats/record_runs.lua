-- Adds an instance's latest runs to a queue's history, and replaces its report of the runs that are in progress.
-- KEYS: history.
-- ARGV: the host, and its long runs as a JSON list; then for each task its name, how many runs succeeded, how many failed,
-- how many ended in any way, their total time in µs, how many tasks expired, the longest success in µs, and an
-- OutcomeReport as JSON; last, the interval of the measurements in ms.
--#include "../../../lua/time.lua"
--#include "averages.lua"
--#include "history.lua"
--#include "steps.lua"
--#include "streaks.lua"

local history = KEYS[1]
local host, running = ARGV[1], ARGV[2]
local measure_every = ARGV[#ARGV]

local now, MONTH = server_millis(), 32 * 86400000
local second = math.floor(now / 1000)
-- For how many ms a field is kept after its last change. A task's last runs tell how long it usually takes.
local KEPT_FOR = {running = 60000, task = MONTH, streaks = MONTH, expired = 3600000, replaced = 3600000, keyless = KEYLESS_WAIT_MS}
-- In an average, all earlier runs weigh as much as this many at most.
local MAX_WEIGHT = 100
-- In the recent average, they keep this part of their weight over one interval of the measurements. Together they then weigh
-- less than one new run.
local KEPT_WEIGHT = 0.002

-- Returns whether the task is new here.
local function add_to_task(task)
  local name = task.name
  local before = update_step(history, 'task:' .. name, second, 6, function(step)
    for i = 1, 4 do step[i] = step[i] + task.counts[i] end
    step[5] = math.max(step[5], task.longest)
    if task.succeeded > 0 then step[6] = second end
  end)
  -- Older releases record their successes only there.
  for time in string.gmatch((before or '') .. ',', ' (%d+),') do
    task.last_success = math.max(task.last_success, tonumber(time))
  end
  update_streaks(history, second, task)
  if task.expired > 0 then count_dropped(history, 'expired', name, second, task.expired) end
  return not before
end

local function delete_outdated()
  local all = redis.call('HGETALL', history)
  for i = 1, #all, 2 do
    local kind, time = string.match(all[i], '^%a+'), tonumber(string.match(all[i + 1], '^%d+') or 0)
    if KEPT_FOR[kind] and math.abs(now - time * (kind == 'running' and 1 or 1000)) > KEPT_FOR[kind] then
      redis.call('HDEL', history, all[i])
    end
  end
end

local function add_to_averages(runs, micros)
  local function with_runs(earlier, kept)
    local weight = earlier.weight * kept
    return digits((earlier.micros * weight + micros) / (weight + runs)), math.min(weight + runs, MAX_WEIGHT)
  end

  local average, recent = parse_averages(redis.call('HMGET', history, 'average', 'recent'))
  average = average or {micros = 0, weight = 0}
  recent = recent or average
  local intervals = math.abs(now - (recent.at or now)) / measure_every

  local average_micros, average_weight = with_runs(average, 1)
  local recent_micros, recent_weight = with_runs(recent, KEPT_WEIGHT ^ intervals)
  redis.call('HSET', history, 'average', average_micros .. ' ' .. digits(average_weight),
    'recent', string.format('%.0f %s %.2f %s', now, recent_micros, recent_weight, average_micros))
end

local tasks, totals = {}, {0, 0, 0, 0}
for i = 3, #ARGV - 1, 8 do
  local counts = {}
  for j = 1, 4 do
    counts[j] = tonumber(ARGV[i + j])
    totals[j] = totals[j] + counts[j]
  end
  tasks[#tasks + 1] = {name = ARGV[i], counts = counts, succeeded = counts[1], runs = counts[3], expired = tonumber(ARGV[i + 5]),
    longest = tonumber(ARGV[i + 6]), outcomes = ARGV[i + 7], last_success = 0}
end
local succeeded, failed, runs, micros = unpack(totals)
add_to_history(history, succeeded, failed)

local has_grown = false
for _, task in ipairs(tasks) do has_grown = add_to_task(task) or has_grown end
if running == '[]' then
  redis.call('HDEL', history, 'running:' .. host)
elseif redis.call('HSET', history, 'running:' .. host, digits(now) .. ' ' .. running) == 1 then
  has_grown = true
end
if has_grown then delete_outdated() end
if runs > 0 then add_to_averages(runs, micros) end

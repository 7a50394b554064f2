-- Adds an instance's latest runs to a queue's history, and replaces its report of the runs that are in progress.
-- KEYS: history.
-- ARGV: the host, and its long runs as a JSON list; then for each task its name, how many runs succeeded, how many failed,
-- how many ended in any way, their total time in µs, how many tasks expired, the longest success in µs, and an
-- OutcomeReport as JSON.
--#include "../../../lua/time.lua"
--#include "averages.lua"
--#include "history.lua"
--#include "steps.lua"
--#include "streaks.lua"

local history = KEYS[1]
local host, running = ARGV[1], ARGV[2]

local now, MONTH = server_millis(), 32 * 86400000
local second = math.floor(now / 1000)
-- For how many ms a field is kept after its last change. A task's last runs tell how long it usually takes.
local KEPT_FOR = {running = 60000, task = MONTH, streaks = MONTH, expired = 3600000, replaced = 3600000, keyless = KEYLESS_WAIT_MS}
-- In the average, all earlier runs weigh as much as this many at most.
local MAX_WEIGHT = 100
-- Somewhat less than the time between an instance's reports, so that more instances make hardly more rounds.
local MIN_ROUND_MS = 2500

-- Returns whether the task is new here.
local function add_to_task(task)
  local name = task.name
  local before = update_step(history, 'task:' .. name, second, 6, function(step)
    for i = 1, 4 do step[i] = step[i] + task.counts[i] end
    step[5] = math.max(step[5], task.longest)
    if task.succeeded > 0 then step[6] = second end
  end)
  -- Formats 3 and 4 have their successes only there.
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

local function add_to_rounds(rounds, runs, micros)
  local latest = rounds[1]
  local run_ms = micros / runs / 1000
  if latest and math.abs(now - latest.at) < math.max(run_ms, MIN_ROUND_MS) then
    latest.runs = latest.runs + runs
    latest.micros = latest.micros + micros
  else
    table.insert(rounds, 1, {at = now, runs = runs, micros = micros})
  end

  -- Lone runs are too small a sample, so if each round has only one, an older round stays too.
  local all_runs = 0
  for i, round in ipairs(rounds) do
    if i > ROUNDS and all_runs > ROUNDS then rounds[i] = nil end
    all_runs = all_runs + round.runs
  end
end

local function add_to_averages(runs, micros)
  local average, rounds = parse_averages(redis.call('HMGET', history, 'average', 'rounds'))
  average = average or {micros = 0, weight = 0}
  local weight = average.weight + runs
  local run_time = digits((average.micros * average.weight + micros) / weight)
  add_to_rounds(rounds, runs, micros)

  local parts = {}
  for _, round in ipairs(rounds) do
    table.insert(parts, string.format(',%.0f %.0f %.0f', round.at, round.runs, round.micros))
  end
  redis.call('HSET', history, 'average', run_time .. ' ' .. digits(math.min(weight, MAX_WEIGHT)),
    'rounds', table.concat(parts))
end

local tasks, totals = {}, {0, 0, 0, 0}
for i = 3, #ARGV, 8 do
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

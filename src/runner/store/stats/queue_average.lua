-- Returns the queue's own average run time, the run time for predictions and that of its latest round, in µs, if its history
-- has them.
-- KEYS: history.
--#include "../../../lua/time.lua"
--#include "averages.lua"

local history = KEYS[1]

-- Where a few runs are slow, most are faster than the average. So only a large factor shows that tasks have become faster.
local MIN_SPEEDUP = 10
-- For how long a round counts as the latest, beyond the time that another like it would take.
local LATEST_FOR_MS = 120000

-- The average, or the round that is closest to it if all are slower, or all are much faster.
local function recent_run_time(average, rounds)
  if #rounds < ROUNDS then return average end

  local fastest, slowest = math.huge, 0
  for _, round in ipairs(rounds) do
    fastest = math.min(fastest, round.micros / round.runs)
    slowest = math.max(slowest, round.micros / round.runs)
  end
  if fastest > average then return fastest end
  if slowest * MIN_SPEEDUP < average then return slowest end
  return average
end

-- The run time in this round, or the average if the round is missing or old.
local function latest_run_time(average, round)
  if not round then return average end
  local run_time = round.micros / round.runs
  if server_millis() - round.at > run_time / 1000 + LATEST_FOR_MS then return average end
  return run_time
end

local average, rounds = parse_averages(redis.pcall('HMGET', history, 'average', 'rounds'))
if not average then return nil end
local recent = recent_run_time(average.micros, rounds)
local latest = latest_run_time(average.micros, rounds[1])
return {average.micros, math.floor(recent), math.floor(latest)}

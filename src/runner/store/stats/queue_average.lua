-- Returns the queue's own average run time, the run time for predictions and that of its latest round, in µs, if its history
-- has them.
-- KEYS: history.
--#include "averages.lua"

local history = KEYS[1]

-- Where a few runs are slow, most are faster than the average. So only a large factor shows that tasks have become faster.
local MIN_SPEEDUP = 10

-- The average, or the round that is closest to it if all are slower, or all are much faster.
local function recent_run_time(average, rounds)
  local fastest, slowest, runs = math.huge, 0, 0
  for _, round in ipairs(rounds) do
    runs = runs + round.runs
    fastest = math.min(fastest, round.micros / round.runs)
    slowest = math.max(slowest, round.micros / round.runs)
  end
  if #rounds < ROUNDS or runs <= ROUNDS then return average end
  if fastest > average then return fastest end
  if slowest * MIN_SPEEDUP < average then return slowest end
  return average
end

local average, rounds = parse_averages(redis.pcall('HMGET', history, 'average', 'rounds'))
if not average then return nil end
local latest = rounds[1] and rounds[1].micros / rounds[1].runs or 0
return {average.micros, math.floor(recent_run_time(average.micros, rounds)), math.floor(latest)}

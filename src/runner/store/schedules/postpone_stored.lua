-- Gives later scores to stored schedules that could not run, so that they delay no others.
-- KEYS: those of `fence`; then declared schedules, beside which a cluster has the fence; due times of stored schedules.
-- ARGV: those of `fence`; then the time for which the schedules were read, and the name and new score of each.
-- Returns 1.
--#include "../includes/fence.lua"
--#include "../includes/scores.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local due_index, read_at = KEYS[4], tonumber(ARGV[4])

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

for i = 5, #ARGV, 2 do
  local name, later = ARGV[i], ARGV[i + 1]
  -- Otherwise it was removed, paused or given another timing since.
  local score = redis.call('ZSCORE', due_index, name)
  if score and read_score(score) <= read_at then redis.call('ZADD', due_index, later, name) end
end
return 1

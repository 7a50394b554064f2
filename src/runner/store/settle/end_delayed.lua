-- Ends delayed tasks.
-- KEYS: their set, unless they have been removed from it; and the queue's keys.
-- ARGV: their outcome, their error, and their members.
-- Returns how many it has ended.
--#include "../includes/end.lua"
--#include "places.lua"

local set = KEYS[1]
local outcome, why = ARGV[1], ARGV[2]

local count = 0
for i = 3, #ARGV do
  if not set or redis.call('ZSCORE', set, ARGV[i]) then
    local task = delayed_task(set, ARGV[i])
    task.outcome, task.detail, count = outcome, why, count + 1
    end_task(task)
  end
end
commit_endings()
return count

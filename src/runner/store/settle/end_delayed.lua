-- Ends delayed tasks.
-- KEYS: those of `queue`; then their set, unless they have been removed from it.
-- ARGV: those of `queue`; then their outcome, their error, and their members.
-- Returns how many it has ended.
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "end.lua"
--#include "places.lua"

local queue = new_queue(KEYS, ARGV)
local set = KEYS[OWN]
local outcome, why = ARGV[6], ARGV[7]
local members = slice(ARGV, 8)

local endings = open_endings(queue)
local count = 0
for _, member in ipairs(members) do
  if not set or redis.call('ZSCORE', set, member) then
    local task = delayed_task(set, member)
    task.outcome, task.detail, count = outcome, why, count + 1
    endings.add(task)
  end
end
endings.commit()
return count

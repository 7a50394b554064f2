-- Ends delayed tasks.
-- KEYS: those of `queue`; then their set, unless they have been removed from it.
-- ARGV: those of `queue`; then their outcome, their error, and their members.
-- Returns how many it has ended.
--#include "../includes/lists.lua"
--#include "end.lua"
--#include "places.lua"

local queue = {
  stream = KEYS[1], limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7],
  index = KEYS[8], cancelled = KEYS[9], records = KEYS[10], expiries = KEYS[11], outbox = KEYS[12], ended_locks = KEYS[13],
  workflow_delayed = KEYS[14], retries = KEYS[15], retries_index = KEYS[16],
  history = KEYS[17], finished = KEYS[18], finished_expiries = KEYS[19],
  seed = ARGV[1], group = ARGV[2], deletes = ARGV[3] == '1', results = ARGV[4], retention = ARGV[5],
}
local set = KEYS[20]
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

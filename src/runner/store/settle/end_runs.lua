-- Ends the tasks that their consumers still have.
-- KEYS: the lock of each unique task unless this is a cluster, and the queue's keys.
-- ARGV: a MessagePack list with these values for each entry: its id, its consumer (false if the same as before), its number
-- of deliveries, its task's id, the only lane of its permit (or false), whether its start has to be charged (1 or 0), and its
-- effects (false for a mere success). Those are its outcome, workflow tag, result or error, and any follow-ups. Then whether
-- a full server has to refuse them (1 or 0), and the name and the value of each lock.
-- Returns whether the queue needs upkeep, and after a charge the µs until the limits' next timer.
--#include "../includes/end.lua"
--#include "../limits/opened.lua"

local values, needs_memory = cmsgpack.unpack(ARGV[1]), ARGV[2] == '1'
local STEP, SUCCESS = 7, {'succeeded'}

if needs_memory then check_memory(queue_keys.cancelled) end
local pending, consumer, has_charged, has_cancelled = {}, nil, false, key_exists(queue_keys.cancelled)
-- One table for all, which is faster.
local task = {is_deleted = queue_options.deletes}
for i = 1, #values, STEP do
  local entry, next_consumer, deliveries, task_id, lane, is_uncharged, effects =
    values[i], values[i + 1], values[i + 2], values[i + 3], values[i + 4], values[i + 5] == 1, values[i + 6]
  consumer = next_consumer or consumer
  if is_uncharged and used_limits() then
    opened_limits.charge(task_id, entry)
    has_charged, lane = true, false
  end
  if not pending[entry] then
    -- Entries that end together are usually neighbours, so one call finds most of them.
    local rows = redis.call('XPENDING', queue_keys.stream, queue_options.group, entry, '+', i == 1 and #values / STEP or 8, consumer)
    for j = 1, #rows do pending[rows[j][1]] = rows[j] end
  end
  local row = pending[entry]
  -- Otherwise an earlier call has done this and its reply was lost, or the entry was taken over.
  if row and row[2] == consumer and row[4] == deliveries then
    task.id, task.entry, task.lane = task_id, entry, lane
    effects = effects or SUCCESS
    task.outcome, task.tag, task.detail, task.follow_ups = effects[1], effects[2], effects[3], effects[4]
    if has_cancelled and is_cancelled(task_id, task.tag) then task.outcome = 'cancelled' end
    end_task(task)
    row[2] = false
  end
end
-- Whoever has the entry now, since it may have been deleted.
for i = 3, #ARGV, 2 do release_lock(ARGV[i], ARGV[i + 1]) end
local needs_upkeep = commit_endings(has_charged)
return {needs_upkeep, has_charged and opened_limits.next_timer()}

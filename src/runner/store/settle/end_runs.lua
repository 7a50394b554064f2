-- Ends the tasks that their consumers still have.
-- KEYS: the lock of each unique task unless this is a cluster, and the queue's keys.
-- ARGV: a MessagePack list with these values for each entry: its id, its consumer (false if the same as before), its number
-- of deliveries, its task's id, the only lane of its permit (or false), and its effects (false for a mere success). Those
-- are its outcome, workflow tag, result or error, and any follow-ups. Then the name and the value of each lock.
-- Returns whether the queue needs upkeep.
--#include "../includes/end.lua"

local values, STEP = cmsgpack.unpack(ARGV[1]), 6

local pending, consumer = {}, nil
for i = 1, #values, STEP do
  local entry, next_consumer, deliveries, task_id, lane, effects = unpack(values, i, i + STEP - 1)
  consumer = next_consumer or consumer
  if not pending[entry] then
    -- Entries that end together are usually neighbours, so one call finds most of them.
    local rows = redis.call('XPENDING', queue_keys.stream, queue_options.group, entry, '+', i == 1 and #values / STEP or 8, consumer)
    for j = 1, #rows do pending[rows[j][1]] = rows[j] end
  end
  local row = pending[entry]
  -- Otherwise an earlier call has done this and its reply was lost, or the entry was taken over.
  if row and row[2] == consumer and row[4] == deliveries then
    local task = {id = task_id, outcome = 'succeeded', entry = entry, is_deleted = queue_options.deletes, lane = lane}
    if effects then task.outcome, task.tag, task.detail, task.follow_ups = unpack(effects) end
    if is_cancelled(task_id, task.tag) then task.outcome = 'cancelled' end
    end_task(task)
    row[2] = false
  end
end
-- Whoever has the entry now, since it may have been deleted.
for i = 2, #ARGV, 2 do release_lock(ARGV[i], ARGV[i + 1]) end
return commit_endings()

-- Opens, seals, cancels or abandons a batch. Each is safe to repeat.
-- KEYS: the queue's keys.
-- ARGV: the action; the batch's id; its final task to open it, or its number of members to seal or abandon it (empty if
-- unknown); the channel for cancellations; the group's other queues.
-- Returns 'done'; 'cancelled' if it has sealed a cancelled batch, which the caller then cancels again;
-- 'finished' if it had finished before; or 'missing'.
--#include "records.lua"
--#include "outbox.lua"
--#include "batches.lua"
--#include "effects.lua"
--#include "../includes/end.lua"

local action, id, detail, channel = unpack(ARGV, 1, 4)

if action == 'open' then check_memory(queue_keys.cancelled) end
check_endings()
workflow.check()
local batch = batches.load(id)
if action == 'open' and not batch then
  batch = {id = id, added = 0, succeeded = 0, dead = 0, cancelled = 0}
  records.put('final:' .. id, records.DAY, detail)
end
if not batch then return 'missing' end
if batch.is_finished then return 'finished' end
if (action == 'seal' or action == 'abandon') and not batch.members then
  batch.members, batch.is_abandoned = tonumber(detail) or 0, action == 'abandon' or nil
  -- Members may have been added since it was swept.
  batch.is_uncounted, batch.swept = detail == '' or nil, nil
end
if action == 'cancel' or batch.is_abandoned then
  batch.is_cancelled, batch.marked, batch.swept = true, {unpack(ARGV, 5)}, {}
  batches.mark_cancelled(id, channel)
  for _, queue in ipairs(batch.marked) do outbox.add('mark', queue, id) end
end
batches.save(id, batch)
commit_endings()
return action == 'seal' and batch.is_cancelled and not batch.is_finished and 'cancelled' or 'done'

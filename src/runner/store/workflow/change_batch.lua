-- Opens, seals, cancels, abandons or retires a batch. Each is safe to repeat.
-- KEYS: those of `queue`.
-- ARGV: those of `queue`; then the action; the batch's id; its final task to open it, or its number of members to seal or
-- abandon it (empty if unknown); the channel for cancellations; the group's other queues.
-- Returns 'done'; 'cancelled' if it has sealed a cancelled batch, which the caller then cancels again;
-- 'finished' if it had finished before; or 'missing'.
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../settle/end.lua"
--#include "records.lua"

local queue = new_queue(KEYS, ARGV)
local action, id, detail, channel = unpack(ARGV, 6, 9)
local other_queues = slice(ARGV, 10)

local endings = open_endings(queue)
local workflow = endings.workflow()
local records, batches = workflow.records, workflow.batches
if action == 'open' then check_memory(queue.cancelled) end
endings.check()
workflow.check()
local batch = batches.load(id)
if action == 'open' and not batch then
  batch = {id = id, added = 0, succeeded = 0, dead = 0, cancelled = 0}
  records.put('final:' .. id, OPEN_BATCH_LASTS_MS, detail)
end
if not batch then return 'missing' end
if batch.is_finished then return 'finished' end
if (action == 'seal' or action == 'abandon') and not batch.members then
  batch.members, batch.is_abandoned = tonumber(detail) or 0, action == 'abandon' or nil
  -- Members may have been added since it was swept.
  batch.is_uncounted, batch.swept = detail == '' or nil, nil
end
if action == 'retire' then batch.is_abandoned = true end
if action == 'cancel' or batch.is_abandoned then
  batch.is_cancelled, batch.marked, batch.swept = true, other_queues, {}
  batches.mark_cancelled(id, channel)
  for _, other in ipairs(other_queues) do workflow.outbox.add('mark', other, id) end
end
batches.save(id, batch)
endings.commit()
return action == 'seal' and batch.is_cancelled and not batch.is_finished and 'cancelled' or 'done'

-- Opens, seals, cancels, abandons or retires a batch. Each is safe to repeat.
-- A *batch* is a set of tasks, its *members*, with a final task that runs after them. *Sealing* closes it to new members.
-- *Retiring* cancels it and drops its final task. *Abandoning* seals and retires it, unless it is sealed already.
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

-- Stores the final task of a new batch, and returns that batch.
local function create_batch(final_task)
  workflow.records.put('final:' .. id, OPEN_BATCH_LASTS_MS, final_task)
  workflow.records.count_unfinished(1)
  return {id = id, added = 0, succeeded = 0, dead = 0, cancelled = 0}
end

-- Closes a batch to new members. `members` is their number as text, or empty if that is unknown.
-- A flag that does not apply is nil, so that the batch's JSON leaves it out.
local function seal_batch(batch, members)
  batch.is_abandoned = action == 'abandon' or nil
  batch.members = tonumber(members) or 0
  -- After a cancellation, `swept` has the queues that reported having no member left. Members may have been added since.
  batch.swept = nil
  -- Without their number, the counts cannot prove that all members have ended.
  batch.is_uncounted = members == '' or nil
end

-- Marks a batch as cancelled in every queue. Each then has to report that it is swept, which means that it has no member left.
local function cancel_batch(batch)
  batch.swept = {}
  batch.marked = other_queues
  batch.is_cancelled = true

  workflow.batches.mark_cancelled(id, channel)
  for _, other in ipairs(other_queues) do workflow.outbox.send_mark(other, id) end
end

if action == 'open' then check_memory(queue.cancelled) end
endings.check()
workflow.check()

local batch = workflow.batches.load(id)
if action == 'open' and not batch then batch = create_batch(detail) end
if not batch then return 'missing' end
if batch.is_finished then return 'finished' end

local is_sealed = batch.members
if not is_sealed and (action == 'seal' or action == 'abandon') then seal_batch(batch, detail) end
if action == 'retire' then batch.is_abandoned = true end
if action == 'cancel' or batch.is_abandoned then cancel_batch(batch) end
workflow.batches.save(id, batch)
endings.commit()

if action == 'seal' and batch.is_cancelled and not batch.is_finished then return 'cancelled' end
return 'done'

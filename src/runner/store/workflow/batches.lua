-- A *batch* counts how its tasks, the *members*, end, and then enqueues a *final task*. It is stored in that task's queue.
-- *Sealing* closes it, and sets `members` to the number that its dispatcher has added. `added` counts their follow-up tasks.
--
-- A cancellation *marks* the batch in every queue, so that workers drop its members. A queue is *swept* once it has none left.
-- A batch `is_abandoned` if its final task must not run. It `is_uncounted` if the number of its members was unknown, or some
-- never reported their end. Those may still turn up, so such a batch keeps its marks when it finishes.
--#include "../../../lua/time.lua"
--#include "../includes/cancellations.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_field.lua"
--#include "../limits/lane_list.lua"
--#include "enqueue.lua"
--#include "records.lua"

-- It follows from the batch's id, so that it is the same if a failover lets the batch finish again.
local function final_task_id(batch_id) return 'then-' .. string.sub(redis.sha1hex(batch_id), 1, 24) end

-- Returns the functions that read and change a queue's batches. A script that changes any must call `commit` afterwards.
local function open_batches(queue, records, outbox)
  -- Among the swept queues, the batch's own has an empty name.
  local batches = {OWN_QUEUE = ''}
  local unmarked = {}

  -- Returns a batch, or false if this queue does not have it.
  function batches.load(id)
    local json = records.get('batch:' .. id)
    return json and cjson.decode(json)
  end

  -- Whether every queue has reported that it has no member of a cancelled batch left.
  local function is_fully_swept(batch)
    -- `swept` is the set of the queues that have reported since the cancellation. `marked` lists the other queues that have to.
    if not batch.swept then return false end
    for _, other in ipairs(batch.marked or {}) do
      if not batch.swept[other] then return false end
    end
    return batch.swept[batches.OWN_QUEUE]
  end

  -- Stores an unfinished batch, and keeps it and its final task for `lasts_ms`.
  local function keep(id, batch, lasts_ms)
    -- Without a value, `put` only renews the record's expiry.
    records.put('final:' .. id, lasts_ms)
    records.put('batch:' .. id, lasts_ms, cjson.encode(batch))
    records.count_unfinished(0)
  end

  -- Enqueues a batch's final task, if it is still stored, and notes its id in the batch.
  local function enqueue_final_task(id, batch)
    local packed = records.get('final:' .. id)
    if not packed then return end

    -- The task is a list of field names and values, and then its limits. The batch becomes one more field, before the limits.
    local task = cmsgpack.unpack(packed)
    table.insert(task, #task, 'finished_batch')
    table.insert(task, #task, cjson.encode(batch))
    -- A coalescing task's id has to tell when it was added.
    local lane_list = table.remove(task)
    if not coalescing_rule(lane_list) then add_retry_field(task, first_retry_field(final_task_id(id))) end
    table.insert(task, lane_list)
    batch.final_task_id = enqueue(queue, task)
    -- A task with limits is only in memory so far. It must be stored before the batch is stored as finished.
    save_enqueued(queue)
  end

  -- Finishes a batch whose tasks have all ended: enqueues its final task, removes its marks, and wakes those who wait for it.
  local function finish(id, batch)
    local marked_queues = batch.marked or {}
    -- Only an unfinished batch needs these three, so they stay out of the JSON.
    batch.received = nil
    batch.swept = nil
    batch.marked = nil
    batch.is_finished = true
    if not batch.is_abandoned then enqueue_final_task(id, batch) end

    -- An uncounted batch may still have waiting members, so its marks have to stay.
    if batch.is_cancelled and not batch.is_uncounted then
      batches.unmark(id)
      for _, other in ipairs(marked_queues) do outbox.send_unmark(other, id) end
    end

    records.delete('final:' .. id)
    local name = 'batch:' .. id
    records.put(name, DAY, cjson.encode(batch))
    records.count_unfinished(-1)
    records.announce(name)
  end

  -- Stores an unfinished batch, and finishes it if all its tasks have ended.
  function batches.save(id, batch)
    local is_sealed = batch.members
    if not is_sealed then return keep(id, batch, OPEN_BATCH_LASTS_MS) end

    local remaining = batch.members + batch.added - batch.succeeded - batch.dead - batch.cancelled
    if remaining > 0 then
      if not is_fully_swept(batch) then return keep(id, batch, SEALED_BATCH_LASTS_MS) end
      -- No queue has the remaining tasks. They were deleted, or have ended on an instance that counts nothing.
      batch.is_uncounted = true
      batch.cancelled = batch.cancelled + remaining
    end
    finish(id, batch)
  end

  -- Adds to a batch's counts, and notes that `swept_queue` is swept, if one is given. Returns whether this queue has the batch.
  -- Counts from another queue come with that queue as `source`, and their message's `number`, which rises with each message.
  function batches.count(id, counts, swept_queue, source, number)
    local batch = batches.load(id)
    if not batch then return false end
    if batch.is_finished then
      -- The script that finished it may have failed before it removed the mark. An uncounted batch keeps its mark on purpose.
      if batch.is_cancelled and not batch.is_uncounted then batches.unmark(id) end
      return true
    end

    if source then
      -- The number is stored in the same write as the counts, so they count once even if the script fails later.
      batch.received = batch.received or {}
      local is_repeat = number <= tonumber(batch.received[source] or 0)
      if is_repeat then return true end
      batch.received[source] = digits(number)
    end

    for name, count in pairs(counts) do batch[name] = batch[name] + count end
    if swept_queue and batch.swept then batch.swept[swept_queue] = true end
    batches.save(id, batch)
    return true
  end

  -- Lists a batch among this queue's cancelled tasks, where workers look before they start its members.
  -- Also announces the cancellation on `channel`.
  function batches.mark_cancelled(id, channel) list_cancelled(queue.cancelled, id, channel) end

  -- Notes that `commit` has to remove a batch from this queue's cancelled tasks. Removing it now could empty that set, and a
  -- migrating cluster slot would then refuse the script's later commands on it.
  function batches.unmark(id) table.insert(unmarked, id) end

  -- Removes the unmarked batches from this queue's cancelled tasks.
  function batches.commit() call_in_parts('ZREM', queue.cancelled, unmarked) end
  return batches
end

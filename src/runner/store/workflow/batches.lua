-- A batch is counted in the queue of its final task. `members` is the number that its dispatcher has added, and is set
-- by sealing. `added` counts their follow-ups.
--
-- A cancellation *marks* the batch in every queue. A queue is *swept* once it has no member of that batch left.
--#include "../../../lua/time.lua"
--#include "../includes/lists.lua"
--#include "enqueue.lua"
--#include "lifetimes.lua"
--#include "records.lua"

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
    if not batch.swept then return false end
    for _, other in ipairs(batch.marked or {}) do
      if not batch.swept[other] then return false end
    end
    return batch.swept[batches.OWN_QUEUE]
  end

  -- Stores an unfinished batch, and keeps it and its final task for this many ms.
  local function keep(id, batch, lasts)
    records.put('final:' .. id, lasts)
    records.put('batch:' .. id, lasts, cjson.encode(batch))
  end

  -- Enqueues a batch's final task, if it is still stored, and notes its id in the batch.
  local function enqueue_final_task(id, batch)
    local packed = records.get('final:' .. id)
    if not packed then return end

    -- The task gets the batch as one more field. That goes before the last value, which is the task's lanes.
    local task = cmsgpack.unpack(packed)
    table.insert(task, #task, 'finished_batch')
    table.insert(task, #task, cjson.encode(batch))
    batch.final_task_id = enqueue(queue, task)
    save_enqueued(queue)
  end

  -- Finishes a batch whose tasks have all ended: enqueues its final task, removes its marks, and wakes those who wait for it.
  local function finish(id, batch)
    local marked_queues = batch.marked or {}
    batch.received = nil
    batch.swept = nil
    batch.marked = nil
    batch.is_finished = true
    if not batch.is_abandoned then enqueue_final_task(id, batch) end

    -- Without a count of its members, more of them may still be waiting, so the marks have to stay.
    if batch.is_cancelled and not batch.is_uncounted then
      batches.unmark(id)
      for _, other in ipairs(marked_queues) do outbox.send_unmark(other, id) end
    end

    records.delete('final:' .. id)
    local name = 'batch:' .. id
    records.put(name, DAY, cjson.encode(batch))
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
  -- Counts from another queue come with their `source` and their message's `number`.
  function batches.count(id, counts, swept_queue, source, number)
    local batch = batches.load(id)
    if not batch then return false end
    if batch.is_finished then
      -- The script that finished it may have failed before its commit removed the mark.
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
  function batches.mark_cancelled(id, channel)
    redis.call('ZADD', queue.cancelled, digits(records.now()), id)
    redis.pcall('PEXPIRE', queue.cancelled, CANCELLATION_LASTS)
    redis.pcall('PUBLISH', channel, id)
  end

  -- Undoes `mark_cancelled`. It takes effect only in `commit`, since a migrating slot refuses the set once it is empty.
  function batches.unmark(id) table.insert(unmarked, id) end

  -- Removes the unmarked batches from this queue's cancelled tasks.
  function batches.commit() call_in_parts('ZREM', queue.cancelled, unmarked) end
  return batches
end

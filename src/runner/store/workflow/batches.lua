--#include "../../../lua/time.lua"
--#include "../includes/lists.lua"
--#include "enqueue.lua"
--#include "lifetimes.lua"
--#include "records.lua"

-- A batch is counted in the queue of its final task. `members` is the number that its dispatcher has added, and is set
-- by sealing. `added` counts their follow-ups.
local function open_batches(queue, records, outbox)
  local batches, unmarked = {}, {}

  function batches.load(id)
    local json = records.get('batch:' .. id)
    return json and cjson.decode(json)
  end

  -- Whether every queue has reported that it has no member of a cancelled batch left. The batch's own queue has no name here.
  local function is_fully_swept(batch)
    for _, other in ipairs(batch.marked or {}) do
      if not (batch.swept and batch.swept[other]) then return false end
    end
    return batch.swept and batch.swept['']
  end

  -- Stores an unfinished batch, and finishes it if all its tasks have ended.
  function batches.save(id, batch)
    local name, final = 'batch:' .. id, 'final:' .. id
    local open = batch.members and batch.members + batch.added - batch.succeeded - batch.dead - batch.cancelled
    if open and open > 0 and is_fully_swept(batch) then
      -- They were deleted, or have ended on an instance that counts nothing.
      batch.cancelled, batch.is_uncounted, open = batch.cancelled + open, true, 0
    end
    if not open or open > 0 then
      local lasts = batch.members and SEALED_BATCH_LASTS_MS or OPEN_BATCH_LASTS_MS
      records.put(final, lasts)
      return records.put(name, lasts, cjson.encode(batch))
    end
    -- Without a count of its members, more of them may still be waiting.
    local unmarks = batch.is_cancelled and not batch.is_uncounted
    local other_queues = unmarks and batch.marked or {}
    batch.is_finished, batch.marked, batch.swept, batch.received = true, nil, nil, nil
    local task = not batch.is_abandoned and records.get(final)
    if task then
      task = cmsgpack.unpack(task)
      table.insert(task, #task, 'finished_batch')
      table.insert(task, #task, cjson.encode(batch))
      batch.final_task_id = enqueue(queue, task)
      save_enqueued(queue)
    end
    if unmarks then batches.unmark(id) end
    for _, other in ipairs(other_queues) do outbox.add('unmark', other, id) end
    records.delete(final)
    records.put(name, DAY, cjson.encode(batch))
    records.announce(name)
  end

  -- Adds to a batch's counts, and perhaps notes that a queue is swept. Returns false if this queue does not have it.
  -- Counts from another queue come with their `source` and their message's `number`. The batch stores that in the same write,
  -- so they count once even if the script fails later.
  function batches.count(id, counts, swept_queue, source, number)
    local batch = batches.load(id)
    if batch and not batch.is_finished then
      if source then
        batch.received = batch.received or {}
        if tonumber(batch.received[source] or 0) >= number then return batch end
        batch.received[source] = digits(number)
      end
      for name, count in pairs(counts) do batch[name] = batch[name] + count end
      if swept_queue and batch.swept then batch.swept[swept_queue] = true end
      batches.save(id, batch)
    elseif batch and batch.is_cancelled and not batch.is_uncounted then
      -- The script that finished it may have failed before its commit.
      batches.unmark(id)
    end
    return batch
  end

  -- Lists a batch among this queue's cancelled tasks, where workers look before they start its members.
  function batches.mark_cancelled(id, channel)
    redis.call('ZADD', queue.cancelled, digits(records.now()), id)
    redis.pcall('PEXPIRE', queue.cancelled, CANCELLATION_LASTS)
    redis.pcall('PUBLISH', channel, id)
  end

  -- It takes effect in `commit`, since a migrating slot refuses the set once it is empty.
  function batches.unmark(id) unmarked[#unmarked + 1] = id end

  function batches.commit() call_in_parts('ZREM', queue.cancelled, unmarked) end
  return batches
end

-- A queue's outbox: a sorted set of messages for other queues, scored by their numbers. outbox.rs explains how they get there.
--
-- A message is two or three MessagePack values in a row: a head, a body, and perhaps an extra.
-- The head is the list `[number as text, kind, target, lock, batch]`. `lock` is `[name, value, ms]` for a unique task, and
-- otherwise an empty list. `batch` is the id of the batch of a task or a count, or empty.
--
--   kind    target   body                               extra
--   task    a queue  a task as enqueue.lua takes it
--   count   a batch  what to add to each of its counts  true if the source has no member of this cancelled batch left
--   mark    a queue  the id of a cancelled batch
--   unmark  a queue  the id of a finished batch
--   unmark  a queue  the id of a delayed follow-up      how it has ended, as `endings.add` takes it
--
-- A new value goes after the extra, with false for a missing extra.
--#include "../../../lua/time.lua"
--#include "records.lua"

-- Returns the functions that add messages to a queue's outbox. A script that uses them must call `commit` afterwards.
local function open_outbox(queue, records)
  local outbox = {}
  local last_number

  -- Takes the next message's number, and returns it as text. Numbers are times in Unix µs, raised where needed to keep them
  -- rising. The optional `time` is a lower bound.
  function outbox.next_number(time)
    if not last_number then
      -- This sets `records.micros`. The clock keeps the numbers rising after a failover has lost the last one.
      records.now()
      local last_sent = tonumber(records.get('sent')) or 0
      last_number = math.max(last_sent, records.micros)
    end
    last_number = math.max(last_number + 1, time or 0)
    return digits(last_number)
  end

  -- Packs a message and adds it to the outbox. Unless it brings a `number`, it gets the next one.
  local function add(message)
    local number = message.number or outbox.next_number()
    local head = {number, message.kind, message.target, message.lock or {}, message.batch or ''}
    local packed = cmsgpack.pack(head, message.body)
    if message.extra then packed = packed .. cmsgpack.pack(message.extra) end
    redis.call('ZADD', queue.outbox, number, packed)
  end

  -- Sends a task to the queue `target`, as dispatched at `time` in Unix µs. Its batch and its lock are optional.
  function outbox.send_task(target, task, time, batch, lock)
    add({kind = 'task', number = outbox.next_number(time), target = target, body = task, batch = batch, lock = lock})
  end

  -- Sends counts to a batch in another queue. `is_swept` says that this queue has none of its members left.
  -- `number` is from an earlier `next_number`, so that the counts arrive before the messages numbered since. It may be nil.
  function outbox.send_counts(batch, counts, is_swept, number)
    add({kind = 'count', number = number, target = batch, body = counts, batch = batch, extra = is_swept})
  end

  -- Tells the queue `target` to list a batch as cancelled.
  function outbox.send_mark(target, batch) add({kind = 'mark', target = target, body = batch}) end

  -- Tells the queue `target` to stop listing a batch as cancelled.
  function outbox.send_unmark(target, batch) add({kind = 'unmark', target = target, body = batch}) end

  -- Tells the queue `target` how one of its delayed follow-ups has ended. It travels as the extra of an 'unmark'.
  function outbox.send_ending(target, ending) add({kind = 'unmark', target = target, body = ending.id, extra = ending}) end

  -- If any number was taken, stores the last one and asks the instances to forward the messages.
  function outbox.commit()
    if not last_number then return end
    records.put('sent', 7 * DAY, digits(last_number))
    request_upkeep(queue.records)
  end
  return outbox
end

-- Returns a message as a table with its `number` as text, and one of these values of `kind`:
--   'task'            with `task` and `lock`
--   'count'           with `batch`, `counts` and `is_swept`
--   'mark', 'unmark'  with `batch`
--   'ending'          with `ending`
local function parse_outbox_message(packed)
  local head, body, extra = cmsgpack.unpack(packed)
  local number, kind, target, lock = unpack(head, 1, 4)

  if kind == 'count' then return {number = number, kind = kind, batch = target, counts = body, is_swept = extra} end
  if kind == 'unmark' and extra then return {number = number, kind = 'ending', ending = extra} end
  if kind == 'mark' or kind == 'unmark' then return {number = number, kind = kind, batch = body} end
  return {number = number, kind = 'task', task = body, lock = lock}
end

-- Returns the lock of a parsed message of the kind 'task', or nil unless that is unique. The lock `lasts` for that many ms.
local function outbox_lock(message)
  local name, value, lasts = unpack(message.lock)
  if not value then return nil end
  return {name = name, value = value, lasts = lasts}
end

-- Returns a message's row for message.rs, and its number. The row has the five values of the head, and then the whole message.
-- The body can be large, and stays packed.
local function outbox_row(packed)
  local _, row = cmsgpack.unpack_one(packed)
  local number = row[1]
  row[6] = packed
  return row, number
end

-- Applies messages from the outbox of a queue, the *source*, to this queue. Their numbers rise, so it can skip those that it has
-- applied before. outbox.lua has the kinds of message. A task is a list of its field names and values, and then its *lanes*: a
-- text that names its limits. A task's *tag* is a header that names its batch, if it has one.
-- KEYS: those of `queue`; then with 'take', both keys of each unique task's lock.
-- ARGV: those of `queue`; then that queue; the channel for cancellations; 'take' if the script has to take the locks, or for a
-- single unique task the key of the lock that it has taken, or 'duplicate'; the batches that are cancelled in that queue; the
-- messages. With 'take', all of them are tasks.
-- Returns whether any was new; with 'take', the names of the locks whose tasks were dropped as duplicates.
--#include "../coalesce/rules.lua"
--#include "../includes/append.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../includes/retry_field.lua"
--#include "../limits/lane_list.lua"
--#include "../locks/rules.lua"
--#include "../settle/end.lua"
--#include "enqueue.lua"
--#include "outbox.lua"
--#include "records.lua"
--#include "tags.lua"

local queue = new_queue(KEYS, ARGV)
local source, channel, locking, cancelled_at_source = unpack(ARGV, 6, 9)
local messages, lock_keys = slice(ARGV, 10), slice(KEYS, OWN)

local endings = open_endings(queue, lock_keys)
local workflow = endings.workflow()
endings.check()
workflow.check()

-- Coalescing has checks too, and so is opened before the first write.
local coalescing
for _, packed in ipairs(messages) do
  if may_coalesce(packed) then
    coalescing = open_coalescing(queue, endings, true)
    break
  end
end

-- This record has the number of the last message that an earlier call has applied.
local receipt = 'received:' .. source
local received_before = tonumber(workflow.records.get(receipt)) or 0
local duplicates = {}

-- Whether a task belongs to a batch that is cancelled, in this queue or in the source.
local function is_cancelled(task)
  local tag = tag_of(task)
  if endings.cancelled_batch(tag) then return true end

  -- A cancellation reaches only the queues that were known at the time, so the source's list of batch ids counts too.
  if cancelled_at_source == '' then return false end
  local batch = batch_of(tag)
  return batch and string.find(cancelled_at_source, batch, 1, true)
end

-- Takes a unique task's lock under `shared_key`, or under `scoped_key` if a task with another name or queue holds the shared
-- one. Returns the key, or 'duplicate' if another task holds the lock.
local function take_lock(lock, shared_key, scoped_key)
  local key, is_already_ours = choose_lock(shared_key, scoped_key, lock.value)
  if not key then return 'duplicate' end

  -- An earlier call may have set the lock and then failed. In that case this renews it.
  local condition = is_already_ours and 'XX' or 'NX'
  local is_taken = redis.call('SET', key, lock.value, condition, 'PX', lock.lasts)
  if not is_taken then return 'duplicate' end
  return key
end

-- Takes the locks of the new unique tasks. Returns the key of each lock, or 'duplicate', by the position of its message.
local function take_locks()
  local outcomes = {}
  local key_at = 1
  for i, packed in ipairs(messages) do
    local message = parse_outbox_message(packed)
    local lock = outbox_lock(message)
    if lock then
      local is_new = tonumber(message.number) > received_before
      if is_new and not is_cancelled(message.task) then
        outcomes[i] = take_lock(lock, lock_keys[key_at], lock_keys[key_at + 1])
      end
      -- `lock_keys` has two keys for each unique task, even for one that is skipped.
      key_at = key_at + 2
    end
  end
  return outcomes
end

-- Ends a duplicate or cancelled task without enqueuing it. It counts as cancelled. A lock is released only if it has this
-- task's value, so a duplicate does not release the other task's lock.
local function drop_task(task, is_duplicate)
  -- A coalescing task gets its id only when it is enqueued, so it has none here.
  local id = id_in_retry_field(value_of(task, 'retry'))
  -- A duplicate follow-up may have the same id as the lock's holder, so its end is not recorded under that id.
  -- The exception is a delayed one: it has been listed, and somebody may be waiting for its end.
  local may_be_repeat = is_duplicate and id and is_derived_id(id)
  if may_be_repeat and not string.find(id, '^then%-after%-') then id = nil end
  endings.add({id = id, fields = task, is_unstarted_copy = may_be_repeat})
end

-- Enqueues a task that was sent at this time in Unix µs.
local function enqueue_sent(task, sent_at)
  local lanes = task[#task]
  local id
  -- The newest of a key's coalescing tasks wins, so the id has to tell when this one was sent, and not when it arrived.
  -- `records.micros` is the current time. Any other task gets its id from `enqueue`.
  if coalescing_rule(lanes) and sent_at < workflow.records.micros then
    id = string.format('%s%d', id_at(sent_at, queue.seed))
  end
  enqueue(queue, task, coalescing, id)
end

-- Enqueues a message's task, or drops it if it is a duplicate or cancelled.
-- `lock_outcome` is the key of the lock that the task has taken, 'duplicate', or empty if it has no lock.
local function deliver_task(message, sent_at, lock_outcome)
  local task = message.task
  if lock_outcome == 'duplicate' then
    local lock = outbox_lock(message)
    if lock then table.insert(duplicates, lock.name) end
    drop_task(task, true)
    return
  end

  if lock_outcome ~= '' then
    -- The value of a task's first field, `payload`, tells the worker which key to release.
    local PAYLOAD_AT = 2
    task[PAYLOAD_AT] = with_lock(task[PAYLOAD_AT], lock_outcome)
  end
  if is_cancelled(task) then drop_task(task) else enqueue_sent(task, sent_at) end
end

-- Applies a new message of any kind. Its number is also the time at which it was sent, in Unix µs.
-- `lock_outcome` is the key of the lock that a task has taken, 'duplicate', or empty if there is no lock.
local function apply_message(message, number, lock_outcome)
  if message.kind == 'task' then
    deliver_task(message, number, lock_outcome)
  elseif message.kind == 'count' then
    -- `is_swept` says that the source has no task of this cancelled batch left.
    local swept_queue = message.is_swept and source
    workflow.batches.count(message.batch, message.counts, swept_queue, source, number)
  elseif message.kind == 'mark' then
    workflow.batches.mark_cancelled(message.batch, channel)
  elseif message.kind == 'unmark' then
    workflow.batches.unmark(message.batch)
  elseif message.kind == 'ending' then
    endings.add(message.ending)
  end
end

-- Taking the locks is safe to repeat, and so comes first.
local lock_outcomes = {locking}
if locking == 'take' then lock_outcomes = take_locks() end

local last_applied
for i, packed in ipairs(messages) do
  local message = parse_outbox_message(packed)
  local number = tonumber(message.number)
  if number > received_before then
    apply_message(message, number, lock_outcomes[i] or '')
    last_applied = message.number
  end
end
endings.commit()

-- The record's expiry is renewed even if no message was new, so that it lasts for as long as the source keeps trying.
workflow.records.put(receipt, 7 * DAY, last_applied)
workflow.records.commit()
if locking == 'take' then return duplicates end
return last_applied and 1 or 0

-- Acknowledges entries whose tasks have failed, and keeps the tasks in a sorted set until their next attempt is due. One
-- without a delay goes straight back to the stream.
-- KEYS: those of `queue`; then the lock of each unique task.
-- ARGV: those of `queue`; then the channel on which to notify the leader (empty if no task is due soon), then for each
-- entry: its id; its consumer and its number of deliveries, which show that nobody else has it; after how many ms it is
-- due; its member of the set; how many of the entry's values the server has to copy into that member; the value of its
-- lock, and for how many ms that lasts from now on (both empty if it has no lock);
-- whether it has postponed itself (1 or 0).
-- Returns the ids of the entries that were deleted from the stream before.
--#include "../../../lua/time.lua"
--#include "../coalesce/key.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/index.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../includes/retry_member.lua"
--#include "../limits/opened.lua"
--#include "../settle/end.lua"
--#include "../workflow/tags.lua"

local queue = new_queue(KEYS, ARGV)
local lock_keys = slice(KEYS, OWN)
local channel = ARGV[6]
local first_entry = ARGV[7]

local FIRST_VALUE, VALUES_PER_ENTRY = 7, 9
local entry_count = math.floor((#ARGV - FIRST_VALUE + 1) / VALUES_PER_ENTRY)
local stream, group = queue.stream, queue.group
local endings = open_endings(queue, lock_keys)
-- Rounded up, since a task must not run early.
local now = math.ceil(server_micros() / 1000)
local limits = used_limits(queue)

-- Entries that fail together are usually neighbours, so one call finds most of their XPENDING rows.
local pending_rows = {}
for _, row in ipairs(redis.call('XPENDING', stream, group, first_entry, '+', entry_count)) do
  pending_rows[row[1]] = row
end

-- The tasks to store, and the ids of the entries that were deleted from the stream.
local failed, deleted = {}, {}

-- Whether a consumer still has an entry. If not, it was taken over, or an earlier call has done this and its reply was lost.
local function is_still_held(entry, consumer, deliveries)
  -- A row is {id, consumer, idle ms, deliveries}.
  local row = pending_rows[entry] or redis.call('XPENDING', stream, group, entry, entry, 1)[1]
  return row and row[2] == consumer and row[4] == deliveries
end

-- Completes a task whose entry was too large for the caller to send. Puts the entry's first `count` names and values before the
-- fields that the caller has sent, and packs the task's member again. Returns false if the entry was deleted.
local function copy_fields(task, entry, count)
  local stored = redis.call('XRANGE', stream, entry, entry)[1]
  if not stored then return false end

  local fields = {unpack(stored[2], 1, count)}
  for _, text in ipairs(task.fields) do table.insert(fields, text) end
  task.fields = fields
  task.member = pack_retry_member(task.id, fields, task.why)
  return true
end

-- Ends a task instead of retrying it. The commit acknowledges its entry, and deletes it if the queue deletes acknowledged ones.
local function end_task(task, entry, outcome)
  endings.add({id = task.id, outcome = outcome, fields = task.fields, entry = entry, is_deleted = queue.deletes})
end

-- Adds a task to `failed`, the list of retries to store. Ends it instead if its entry `is_deleted`, if it was cancelled, or if a
-- newer task with the same coalescing key replaces it. `postpones` says that the task itself has asked to run later.
local function plan_retry(task, entry, is_deleted, postpones)
  -- The instance may not have heard of a cancellation in time.
  local is_gone = is_deleted or (endings.has_cancelled() and endings.is_cancelled(task.id, tag_of(task.fields)))
  -- Only a coalescing task gets a `lane` here: the state of its key, with a line of waiting tasks. Its times are in µs.
  local lane, record = coalescing_lane(limits, task.id)
  if is_gone then return end_task(task, entry, 'cancelled') end

  if lane then
    task.coalesces = true
    if postpones then lane.postponed_until = 1000 * (now + task.delay) end
    if is_superseded(record, line_of_key(limits, lane)) then return end_task(task, entry, 'replaced') end
  end
  -- The commit will acknowledge the entry. The task itself does not end.
  endings.leave_stream(task.id, entry, queue.deletes)
  failed[#failed + 1] = task
end

-- Extends a lock, or takes it again if it has expired while the task ran. If it cannot be set, the task is kept all the same.
local function keep_lock(lock)
  local holder = redis.pcall('GET', lock.key)
  if not holder or holder == lock.value then redis.pcall('SET', lock.key, lock.value, 'PX', lock.lasts) end
end

local next_lock = 1
for i = FIRST_VALUE, #ARGV, VALUES_PER_ENTRY do
  local entry, consumer, deliveries, delay, member, copied, lock_value, lock_lasts, postpones =
    unpack(ARGV, i, i + VALUES_PER_ENTRY - 1)
  local lock
  if lock_value ~= '' and lock_keys[next_lock] then
    lock = {key = lock_keys[next_lock], value = lock_value, lasts = lock_lasts}
    next_lock = next_lock + 1
  end

  if is_still_held(entry, consumer, tonumber(deliveries)) then
    local id, fields, why = unpack_retry_member(member)
    local task = {id = id, fields = fields, why = why, member = member, delay = tonumber(delay), lock = lock}
    copied = tonumber(copied)
    local is_deleted = copied > 0 and not copy_fields(task, entry, copied)
    if is_deleted then table.insert(deleted, entry) end
    plan_retry(task, entry, is_deleted, postpones == '1')
  end
end
endings.check()
check_access(queue.retries, 'ZADD')

-- Lists of pairs: scores and members for the retries, scores and ids for their index, and task ids and their new entries.
local added = {}
local indexed = {}
local appended = {}
local score_by_delay = {}
for _, task in ipairs(failed) do
  local id, delay = task.id, task.delay
  local reply = delay == 0 and try_append(queue, next_id(queue), unpack(task.fields))
  local new_entry
  if type(reply) == 'string' then
    new_entry = reply
    push_pair(appended, id, new_entry)
  else
    local score = score_by_delay[delay] or digits(now + delay)
    score_by_delay[delay] = score
    push_pair(added, score, task.member)
    if task.coalesces or delay >= SHORT_DELAY then push_pair(indexed, score, id) end
  end
  if limits then limits.task_failed(id, now + delay, new_entry) end
  if task.lock then keep_lock(task.lock) end
end
call_in_parts('ZADD', queue.retries, added)
endings.commit()

if #indexed > 0 then redis.pcall('ZADD', queue.retries_index, unpack(indexed)) end
if #appended > 0 and is_longer(stream, LONG_STREAM) then index_entries(queue.index, stream, appended) end
-- If the user may not publish, the leader finds the tasks at its next look.
if #added > 0 and channel ~= '' then redis.pcall('PUBLISH', channel, 'retry') end
return deleted

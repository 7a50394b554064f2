-- Moves entries to the dead letters. The server copies them, so that large ones do not have to be sent.
-- KEYS: those of `queue`; then dead letters, their index, the coalescing keys that have dead letters,
-- the lock of each task that is known to be unique.
-- ARGV: those of `queue`; then for each entry: its id, its number of deliveries and its consumer, which show that nobody else
-- has it; its error; what to add to the attempts in its field `retry`; and its workflow tag, if that is known.
-- Returns for each the id of its dead letter; 'deleted' if the entry is not in the stream; or nil if another instance has taken
-- it over or handled it, or if the task was cancelled, which ends it.
--#include "../../../lua/time.lua"
--#include "../coalesce/dead_keys.lua"
--#include "../includes/index.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../includes/retry_field.lua"
--#include "../settle/end.lua"
--#include "../workflow/tags.lua"
--#include "letters.lua"

local queue = new_queue(KEYS, ARGV)
local dead, dead_index = KEYS[OWN], KEYS[OWN + 1]
local dead_keys = open_dead_keys(KEYS[OWN + 2])
local lock_keys = slice(KEYS, OWN + 3)
local values = slice(ARGV, 6)

local VALUES_PER_ENTRY = 6
local endings = open_endings(queue, lock_keys, dead_keys)
-- By entry id, since a call can list an entry twice.
local is_ended = {}

-- Whether an entry is still pending for this consumer. A different number of deliveries shows that another had it in between.
local function is_still_held(entry_id, consumer, deliveries)
  local pending = redis.call('XPENDING', queue.stream, queue.group, entry_id, entry_id, 1, consumer)[1]
  return pending and pending[4] == deliveries
end

-- Removes the fields `retry` and `counts`, which record earlier attempts, from the end of an entry's fields. Returns the task's
-- id, and its attempts before this entry. A task without `retry` is in its first entry, and has that entry's id.
local function take_history(entry_id, fields)
  local task_id, attempts = read_retry_field(fields)
  if not task_id then return entry_id, 0 end

  remove_retry_field(fields)
  if fields[#fields - 1] == 'counts' then
    table.remove(fields)
    table.remove(fields)
  end
  return task_id, tonumber(attempts)
end

-- Takes one entry's six values of ARGV, and adds its task to `endings`, which removes it from the queue at the commit. Returns
-- the entry's reply ('deleted' or false), and the task if it needs a dead letter. The letter's id then replaces the false.
local function end_entry(entry_id, deliveries, consumer, why, added_attempts, tag)
  if not is_still_held(entry_id, consumer, tonumber(deliveries)) or is_ended[entry_id] then return false end
  local entry = redis.call('XRANGE', queue.stream, entry_id, entry_id)[1]
  if not entry then return 'deleted' end

  local fields = entry[2]
  local id, earlier_attempts = take_history(entry_id, fields)
  -- The tag names the task's batch, if any. Cancelling the batch also cancels the task.
  if tag == '' then tag = tag_of(fields) end
  local task = {
    id = id, outcome = 'dead', detail = why, fields = fields, tag = tag,
    run = earlier_attempts + tonumber(added_attempts), entry = entry_id, is_deleted = queue.deletes,
  }
  if endings.is_cancelled(id, tag) then task.outcome = 'cancelled' end

  endings.add(task)
  is_ended[entry_id] = true
  if task.outcome == 'cancelled' then return false end
  return false, task
end

-- Adds a task's dead letter, and returns the letter's id.
local function write_letter(task)
  local fields = task.fields
  -- This only removes the batch's id from the fields, so that the batch does not count the task again if it is requeued.
  leave_batch(fields)
  -- These four come last, so a reader prefers them to any of the task's own fields with the same names.
  push_pair(fields, 'id', task.id)
  push_pair(fields, 'attempts', digits(task.run))
  push_pair(fields, 'group', queue.group)
  push_pair(fields, 'error', task.detail)
  return add_letter(dead, fields)
end

local outcomes, given_up = {}, {}
for i = 1, #values, VALUES_PER_ENTRY do
  local at = #outcomes + 1
  outcomes[at], given_up[at] = end_entry(unpack(values, i, i + VALUES_PER_ENTRY - 1))
end
if not next(is_ended) then return outcomes end
endings.check()

local indexed = {}
for at = 1, #outcomes do
  local task = given_up[at]
  if task then
    local letter = write_letter(task)
    outcomes[at] = letter
    dead_keys.letters[task.entry] = letter
    push_pair(indexed, task.id, letter)
  end
end
index_entries(dead_index, dead, indexed)
endings.commit()
return outcomes

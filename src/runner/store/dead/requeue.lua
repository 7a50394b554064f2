-- Moves dead letters back to the queue, or to the delayed tasks if they come from there. The server copies them, so that
-- large ones do not have to be sent.
-- A letter is *superseded* once a newer task with the same coalescing key has succeeded.
-- KEYS: dead letters, stream, the group's delayed tasks, the indexes of the first two, the queue's own delayed tasks,
-- the coalescing keys that have dead letters, records, their expiries, then both keys of each unique lock.
-- ARGV: a seed for ids, and whether superseded letters stay (1 or 0);
-- then seven for each: its id; its task's id; how many of its values the task had in the queue, which
-- come first (0 for a delayed task); its new field `retry` (for a delayed task, the key of its set); the value of its lock,
-- for how many ms that lasts, and the key that its message names (all empty if it has no lock).
-- Returns for each 'requeued'; 'superseded', or 'duplicate' if another task holds its lock, in which cases it stays; 'gone'
-- if it is no longer there; or the error with which the server refuses it, in which case it stays, too.
--#include "../coalesce/dead_keys.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/index.lua"
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_field.lua"
--#include "../locks/rules.lua"
--#include "failed_results.lua"

local dead, stream, shared_delayed, dead_index, stream_index, own_delayed, dead_keys = unpack(KEYS, 1, 7)
local records, expiries = KEYS[8], KEYS[9]
local queue = {stream = stream, seed = ARGV[1]}
local lock_keys, skips_superseded, values = slice(KEYS, 10), ARGV[2] == '1', slice(ARGV, 3)

check_access(dead, 'XDEL')
local has_dead_keys = redis.pcall('ZRANGE', dead_keys, 0, 0)[1]

-- Writes the key `lock` into the task's message, the field `payload`, so that the worker releases that key.
-- Returns false if the message has an unknown layout. The fields are then unusable.
local function rename_lock(fields, lock)
  local message, at = value_of(fields, 'payload')
  fields[at] = with_lock(message, lock)
  return fields[at] ~= nil
end

-- Takes a unique task's lock under one of its two possible keys, and makes the message in `fields` name that key.
-- Returns the key. On failure it returns nil, and 'duplicate' or the server's error.
local function take_lock(lock, fields)
  local key = choose_lock(lock.shared_key, lock.scoped_key, lock.value)
  if not key then return nil, 'duplicate' end
  -- A worker releases only the key that the message names. If that cannot be changed, the letter stays as a duplicate.
  local message_names_key = key == lock.named_key or rename_lock(fields, key)
  if not message_names_key then return nil, 'duplicate' end

  local reply = redis.pcall('SET', key, lock.value, 'PX', lock.lasts)
  if reply.err then return nil, reply end
  return key
end

-- The fields for a letter's new entry. The first `own_values` items of `fields` are the names and values that the task had in
-- the queue. They are kept, except that `retry`, which has the task's id and attempts, gets the caller's new value.
local function new_fields(letter, fields)
  local kept = {}
  for i = 1, letter.own_values, 2 do
    if fields[i] ~= 'retry' then push_pair(kept, fields[i], fields[i + 1]) end
  end
  add_retry_field(kept, letter.retry)
  return kept
end

-- The members to remove from the dead letters' index, and the task ids and entry ids to add to the stream's.
local unindexed, moved = {}, {}

-- Appends a letter's task to the stream, with its lock. Returns 'requeued', 'duplicate' or the server's error.
local function return_to_stream(letter, fields)
  local lock_key, refusal
  if letter.lock then lock_key, refusal = take_lock(letter.lock, fields) end
  if refusal then return refusal end

  local added = try_append(queue, next_id(queue), unpack(new_fields(letter, fields)))
  if added.err then
    if lock_key then redis.call('DEL', lock_key) end
    return added
  end
  push_pair(moved, letter.task_id, added)
  return 'requeued'
end

-- Puts a delayed task back into its set, where it is due at once. Returns 'requeued' or the server's error.
local function return_to_delayed(letter, fields)
  -- The set is either the one that the group's queues share, or this queue's own.
  local set = shared_delayed
  if letter.delayed_set == own_delayed then set = own_delayed end

  -- The letter's first field, `delayed`, has the task's former member of the set.
  local member = fields[2]
  local reply = redis.pcall('ZADD', set, 0, member)
  if type(reply) == 'table' then return reply end
  return 'requeued'
end

-- Returns a letter's task to where it came from, and then deletes the letter. Returns its outcome for the script's reply.
local function requeue(letter)
  local entry = redis.call('XRANGE', dead, letter.id, letter.id)[1]
  if not entry then return 'gone' end
  if has_dead_keys and skips_superseded and is_superseded_letter(dead_keys, letter.id) then return 'superseded' end

  local fields = entry[2]
  local outcome
  if letter.delayed_set then
    outcome = return_to_delayed(letter, fields)
  else
    outcome = return_to_stream(letter, fields)
  end
  if outcome ~= 'requeued' then return outcome end

  redis.call('XDEL', dead, letter.id)
  -- Removes the letter from the record of its coalescing key. If this fails, the leader removes it later.
  if has_dead_keys then pcall(forget_letter, dead_keys, letter.id) end
  table.insert(unindexed, index_member(letter.task_id, letter.id))
  return 'requeued'
end

local VALUES_PER_LETTER = 7
local letters, task_ids = {}, {}
local next_lock = 1
for i = 1, #values, VALUES_PER_LETTER do
  local id, task_id, own_values, retry_or_set, lock_value, lock_lasts, named_key = unpack(values, i, i + VALUES_PER_LETTER - 1)
  local letter = {id = id, task_id = task_id, own_values = tonumber(own_values)}
  if letter.own_values == 0 then letter.delayed_set = retry_or_set else letter.retry = retry_or_set end
  if lock_value ~= '' then
    letter.lock = {
      shared_key = lock_keys[next_lock], scoped_key = lock_keys[next_lock + 1], named_key = named_key,
      value = lock_value, lasts = lock_lasts,
    }
    next_lock = next_lock + 2
  end
  table.insert(letters, letter)
  table.insert(task_ids, task_id)
end
local has_failed = find_failures(records, expiries, task_ids)

local outcomes, outdated = {}, {}
for _, letter in ipairs(letters) do
  local outcome = requeue(letter)
  table.insert(outcomes, outcome)
  if outcome == 'requeued' and has_failed[letter.task_id] then table.insert(outdated, letter.task_id) end
end
forget_failures(records, expiries, outdated)

if #unindexed > 0 then redis.pcall('ZREM', dead_index, unpack(unindexed)) end
index_entries(stream_index, stream, moved)
return outcomes

-- Moves delayed tasks to a stream, if they are still there and due.
-- KEYS: those of `fence`; then delayed tasks, the stream (that of the dead letters for tasks that cannot be read), the
-- index of the queue's stream, then both keys of the lock of each unique task.
-- ARGV: those of `fence`, and a seed for ids; then seven for each task: 'plain', 'awaited' (if it has a result) or 'dead';
-- the entry; its message, or what is wrong with it; the field `retry`, which has its id; the value of its lock, and for how
-- many ms it lasts; its headers, or nothing.
-- Returns for each task 'moved'; 'duplicate' if another task holds the lock, in which case the entry is dropped unless it is
-- awaited; 'gone' if it was cancelled or moved before, or is not due; or the error with which the server refuses it, in which
-- case it stays.
--#include "../../../lua/time.lua"
--#include "../dead/letters.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/emptied.lua"
--#include "../includes/fence.lua"
--#include "../includes/index.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_field.lua"
--#include "../includes/scores.lua"
--#include "../locks/rules.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local delayed, stream, index = unpack(KEYS, 3, 5)
local queue = {stream = stream, seed = ARGV[4]}
local lock_keys, values = slice(KEYS, 6), slice(ARGV, 5)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

-- An error reply if a key exists with another type.
local function type_error(key, expected)
  local found = redis.call('TYPE', key).ok
  if found == 'none' or found == expected then return nil end
  return redis.error_reply('WRONGTYPE the key ' .. key .. ' is a ' .. found .. ' and must be a ' .. expected)
end

local wrong_type = type_error(delayed, 'zset') or type_error(stream, 'stream')
if wrong_type then return wrong_type end
check_access(delayed, 'ZREM')

local VALUES_PER_MOVE = 7
local now_seconds = server_micros() / 1000000
-- Task ids and the ids of their new entries, in turn.
local moved = {}

-- Whether a delayed task is still there, and due.
local function is_due(member)
  -- A migrating cluster slot refuses the set once this script has emptied it. `call_or` then returns false.
  local score = call_or(false, 'ZSCORE', delayed, member)
  return score and read_score(score) <= now_seconds
end

-- Appends a task to the stream, and lists it in `moved` for the index. Returns 'moved', or the server's error.
-- For the kind 'dead', the stream is that of the dead letters, and `task.message` is the error.
local function add(task)
  local added
  if task.kind == 'dead' then
    added = try_add_delayed_letter(stream, task.member, task.message)
  elseif task.headers == '' then
    added = try_append(queue, next_id(queue), 'payload', task.message, 'retry', task.retry)
  else
    added = try_append(queue, next_id(queue), 'payload', task.message, 'headers', task.headers, 'retry', task.retry)
  end
  if added.err then return added end

  local task_id = task.kind ~= 'dead' and id_in_retry_field(task.retry)
  if task_id then push_pair(moved, task_id, added) end
  return 'moved'
end

-- Adds a unique task if it is due, and sets its lock to `value` for `lasts` ms. Returns its outcome for the script's reply.
-- The lock's key is `shared_key`, or `scoped_key` if a task with another name or queue holds the shared one.
local function add_unique(task, shared_key, scoped_key, value, lasts)
  local key, is_already_set = choose_lock(shared_key, scoped_key, value)
  if not is_due(task.member) then return 'gone' end
  if not key or is_already_set then return 'duplicate' end

  -- Sets nothing, since there is no such lock. It only shows whether the server would refuse it.
  local trial = redis.pcall('SET', key, value, 'XX', 'PX', lasts)
  if type(trial) == 'table' then return trial end

  -- The message tells the worker which key to release.
  if key == scoped_key then task.message = with_lock(task.message, key) end
  local outcome = add(task)
  if outcome == 'moved' then redis.call('SET', key, value, 'NX', 'PX', lasts) end
  return outcome
end

local outcomes = {}
local next_lock = 1
-- One table for all, which is faster.
local task = {}
for i = 1, #values, VALUES_PER_MOVE do
  local kind, member, message, retry, lock_value, lock_lasts, headers = unpack(values, i, i + VALUES_PER_MOVE - 1)
  task.kind = kind
  task.member = member
  task.message = message
  task.retry = retry
  task.headers = headers

  local outcome = 'gone'
  if lock_value ~= '' then
    outcome = add_unique(task, lock_keys[next_lock], lock_keys[next_lock + 1], lock_value, lock_lasts)
    next_lock = next_lock + 2
  elseif is_due(task.member) then
    outcome = add(task)
  end

  local is_dropped = outcome == 'duplicate' and task.kind ~= 'awaited'
  if outcome == 'moved' or is_dropped then redis.call('ZREM', delayed, task.member) end
  outcomes[#outcomes + 1] = outcome
end
index_entries(index, stream, moved)
return outcomes

-- Moves dead letters back to the queue, or to the delayed tasks if they come from there. The server copies them, so that
-- large ones do not have to be sent.
-- KEYS: dead letters, stream, the group's delayed tasks, the indexes of the first two, the queue's own delayed tasks,
-- the coalescing keys that have dead letters, then both keys of each unique lock.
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

local dead, stream, shared_delayed, dead_index, stream_index, own_delayed, dead_keys = unpack(KEYS, 1, 7)
local queue = {stream = stream, seed = ARGV[1]}
local lock_keys, skips_superseded, values = slice(KEYS, 8), ARGV[2] == '1', slice(ARGV, 3)

check_access(dead, 'XDEL')
local has_keys = redis.pcall('ZRANGE', dead_keys, 0, 0)[1]

-- Makes the message among these fields name another lock. Returns whether that was possible.
local function rename_lock(fields, lock)
  local message, at = value_of(fields, 'payload')
  fields[at] = with_lock(message, lock)
  return fields[at] ~= nil
end

local unindexed, moved = {}, {}
local function requeue(id, task_id, own, retry, lock_at, value, lasts, named)
  local entry = redis.call('XRANGE', dead, id, id)[1]
  if not entry then return 'gone' end
  if has_keys and skips_superseded and is_superseded_letter(dead_keys, id) then return 'superseded' end
  local fields = entry[2]
  local added
  if own == 0 then
    -- It is due at once.
    added = redis.pcall('ZADD', retry == own_delayed and own_delayed or shared_delayed, 0, fields[2])
  else
    local lock = lock_at and choose_lock(lock_keys[lock_at], lock_keys[lock_at + 1], value)
    if lock_at then
      if not lock or (lock ~= named and not rename_lock(fields, lock)) then return 'duplicate' end
      local taken = redis.pcall('SET', lock, value, 'PX', lasts)
      if taken.err then return taken end
    end
    -- Other scripts expect `retry` last.
    local kept = {}
    for i = 1, own, 2 do
      if fields[i] ~= 'retry' then push_pair(kept, fields[i], fields[i + 1]) end
    end
    add_retry_field(kept, retry)
    added = try_append(queue, next_id(queue), unpack(kept))
    if lock and type(added) == 'table' then redis.call('DEL', lock) end
  end
  if type(added) == 'table' then return added end
  redis.call('XDEL', dead, id)
  -- If this fails, the leader sweeps it up.
  if has_keys then pcall(forget_letter, dead_keys, id) end
  unindexed[#unindexed + 1] = index_member(task_id, id)
  if own > 0 then moved[#moved + 1], moved[#moved + 2] = task_id, added end
  return 'requeued'
end

local outcomes, next_lock = {}, 1
for i = 1, #values, 7 do
  local id, task_id, own, retry, value, lasts, named = unpack(values, i, i + 6)
  local lock_at = nil
  if value ~= '' then lock_at, next_lock = next_lock, next_lock + 2 end
  outcomes[#outcomes + 1] = requeue(id, task_id, tonumber(own), retry, lock_at, value, lasts, named)
end
if #unindexed > 0 then redis.pcall('ZREM', dead_index, unpack(unindexed)) end
index_entries(stream_index, stream, moved)
return outcomes

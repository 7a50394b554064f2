-- Adds tasks with limits: to the stream if they may run, or else to those that are held back.
-- KEYS: stream, both keys of each unique lock, the limits' keys.
-- ARGV: a MessagePack list with, for each task, a list of its fields (the message first), its lane list, and if it is
-- unique, the value of its lock and for how many ms that lasts.
-- Returns each task's id, or nil if its lock is held.
--#include "../dispatch/idempotency.lua"
--#include "../locks/rules.lua"
--#include "rules.lua"

local stream = KEYS[1]
local packed = ARGV[1]

local limits, tasks = open_limits(stream), cmsgpack.unpack(packed)
-- First, so that a server that is out of memory refuses the tasks.
check_access(limits.keys.held, 'ZADD')
local ids = limits.reserve_ids(#tasks)
for i, task in ipairs(tasks) do
  local shared_lock, scoped_lock, fields, lanes, value, lasts = KEYS[2 * i], KEYS[2 * i + 1], unpack(task)
  local first_id = idempotency.first_id(i)
  local lock, is_taken
  if value and not first_id then lock, is_taken = choose_lock(shared_lock, scoped_lock, value) end
  if lock and not is_taken or not (first_id or value) then
    if lock and lock == scoped_lock then fields[2] = with_lock(fields[2], lock) end
    idempotency.remember(i, limits.add(fields, lanes, ids[i]))
    if lock then redis.call('SET', lock, value, 'PX', lasts) end
  else
    ids[i] = first_id
  end
end
limits.commit()
idempotency.commit()
return ids

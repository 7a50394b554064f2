-- Adds tasks with limits: to the stream if they may run, or else to those that are held back.
-- KEYS: stream, both keys of each unique lock, the limits' keys.
-- ARGV: a MessagePack list with, for each task, a list of its fields (the message first), its lane list, and if it is
-- unique, the value of its lock and for how many ms that lasts.
-- Returns each task's id, or nil if its lock is held.
--#include "../locks/rules.lua"
--#include "rules.lua"

local stream = KEYS[1]
local packed = ARGV[1]

local limits, tasks, lock_at = open_limits(stream), cmsgpack.unpack(packed), 2
-- First, so that a server that is out of memory refuses the tasks.
check_access(limits.keys.held, 'ZADD')
-- Reserving the last id reserves those before it.
local ids = {}
for i = 1, #tasks do ids[i] = i < #tasks and limits.entry_id() or limits.reserve_id() end
for i, task in ipairs(tasks) do
  local fields, lanes, value, lasts = unpack(task)
  local lock = value and choose_lock(KEYS[lock_at], KEYS[lock_at + 1], value)
  if lock and lock ~= KEYS[lock_at] then fields[2] = with_lock(fields[2], lock) end
  ids[i] = (lock or not value) and limits.add(fields, lanes, ids[i])
  if lock then redis.call('SET', lock, value, 'PX', lasts) end
  if value then lock_at = lock_at + 2 end
end
limits.commit()
return ids

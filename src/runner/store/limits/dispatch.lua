-- Adds tasks with limits: to the stream if they may run, or else to those that are held back.
-- KEYS: those of `queue`; then the idempotency keys, and both keys of each unique lock.
-- ARGV: a seed for ids, the number of idempotency keys, and their window in ms; then a MessagePack list with, for each
-- task, a list of its fields (the message first), its lane list, and if it is unique, the value of its lock and for how
-- many ms that lasts. A single task that is sent again after a failover is followed by the id that it keeps.
-- Returns each task's id, or nil if its lock is held.
--#include "../dispatch/idempotency.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../locks/rules.lua"
--#include "rules.lua"

local queue = {
  stream = KEYS[1], limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7],
  seed = ARGV[1],
}
local sent_count, window, packed, kept_id = tonumber(ARGV[2]), ARGV[3], ARGV[4], ARGV[5]
local sent_keys, lock_keys = slice(KEYS, 8, 7 + sent_count), slice(KEYS, 8 + sent_count)

local limits, idempotency, tasks = open_limits(queue), open_idempotency(sent_keys, window), cmsgpack.unpack(packed)
-- First, so that a server that is out of memory refuses the tasks.
check_access(limits.keys.held, 'ZADD')
local ids, locks = kept_id and {kept_id} or limits.reserve_ids(#tasks), {}
for i, task in ipairs(tasks) do
  local shared_lock, scoped_lock, fields, lanes, value, lasts = lock_keys[2 * i - 1], lock_keys[2 * i], unpack(task)
  local first_id = idempotency.first_id(i) or kept_id ~= nil and limits.task(kept_id) and kept_id
  local lock, is_taken
  if value and not first_id and not locks[scoped_lock] then lock, is_taken = choose_lock(shared_lock, scoped_lock, value) end
  if lock and not is_taken or not (first_id or value) then
    if lock and lock == scoped_lock then fields[2] = with_lock(fields[2], lock) end
    idempotency.remember(i, limits.add(fields, lanes, ids[i]))
    -- Sets nothing, since there is no such lock. It only fails if the server would refuse it.
    if lock and not next(locks) then redis.call('SET', lock, value, 'XX', 'PX', lasts) end
    if lock then locks[scoped_lock] = {lock, value, 'PX', lasts} end
  else
    ids[i] = first_id or lock and kept_id or false
  end
end
limits.commit()
-- Only now, since a lock without its task would make the next dispatch a duplicate.
for _, arguments in pairs(locks) do redis.call('SET', unpack(arguments)) end
idempotency.commit()
return ids

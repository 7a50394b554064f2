-- Adds tasks that are unique or have idempotency keys, except duplicates and repeats.
-- KEYS: stream, both keys of each lock.
-- ARGV: their headers (empty if none), and for each task its message, its lock's value (empty if none), and for how many ms
-- that lasts.
-- Returns each task's id, or nil for a duplicate. If the server refuses any, it refuses the first, and its error is the reply.
--#include "../includes/append.lua"
--#include "../locks/rules.lua"
--#include "idempotency.lua"

local stream, headers = KEYS[1], ARGV[1]

local ids, fields = {}, headers ~= '' and {'headers', headers} or {}
for i = 1, (#ARGV - 1) / 3 do
  local shared_lock, scoped_lock, message, value, lasts = KEYS[2 * i], KEYS[2 * i + 1], unpack(ARGV, 3 * i - 1, 3 * i + 1)
  ids[i] = idempotency.first_id(i)
  local lock = not ids[i] and value ~= '' and choose_lock(shared_lock, scoped_lock, value)
  if lock and redis.call('SET', lock, value, 'NX', 'PX', lasts) or not ids[i] and value == '' then
    ids[i] = try_append(stream, 'payload', lock == scoped_lock and with_lock(message, lock) or message, unpack(fields))
    if ids[i].err then
      -- No task was added, so none would release the lock.
      if lock then redis.call('DEL', lock) end
      return ids[i]
    end
    idempotency.remember(i, ids[i])
  end
end
idempotency.commit()
return ids

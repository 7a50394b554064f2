-- Adds unique tasks, except those whose locks other tasks hold.
-- KEYS: stream, both keys of each lock.
-- ARGV: their headers (empty if none), and for each task its message, its lock's value, and for how many ms that lasts.
-- Returns each task's id, or nil for a duplicate. If the server refuses any, it refuses the first, and its error is the reply.
--#include "../includes/append.lua"
--#include "../locks/rules.lua"

local stream, headers = KEYS[1], ARGV[1]

local ids, fields = {}, headers ~= '' and {'headers', headers} or {}
for i = 1, (#ARGV - 1) / 3 do
  local shared_lock, scoped_lock, message, value, lasts = KEYS[2 * i], KEYS[2 * i + 1], unpack(ARGV, 3 * i - 1, 3 * i + 1)
  local lock = choose_lock(shared_lock, scoped_lock, value)
  ids[i] = false
  if lock and redis.call('SET', lock, value, 'NX', 'PX', lasts) then
    ids[i] = try_append(stream, 'payload', lock == shared_lock and message or with_lock(message, lock), unpack(fields))
    if ids[i].err then
      -- No task was added, so none would release the lock.
      redis.call('DEL', lock)
      return ids[i]
    end
  end
end
return ids

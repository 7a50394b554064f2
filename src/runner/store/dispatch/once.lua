-- Adds tasks that are unique, have idempotency keys or keep their id, except duplicates and repeats.
-- KEYS: stream, the idempotency keys, both keys of each lock.
-- ARGV: a seed for ids, the number of idempotency keys, and their window in ms; then their headers (empty if none), and for
-- each task its message, its lock's value (empty if none), and for how many ms that lasts. A single task that is sent again
-- after a failover is followed by the id that it keeps.
-- Returns each task's id, or nil for a duplicate.
-- If the server refuses any, it refuses the first, and its error is the reply.
--#include "../includes/append.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_field.lua"
--#include "../locks/rules.lua"
--#include "idempotency.lua"

local queue = {stream = KEYS[1], seed = ARGV[1]}
local sent_count, window, headers, values = tonumber(ARGV[2]), ARGV[3], ARGV[4], slice(ARGV, 5)
local sent_keys, lock_keys = slice(KEYS, 2, 1 + sent_count), slice(KEYS, 2 + sent_count)
local kept_id = #values == 4 and values[4]

-- Whether the stream has the task that is sent again. Only a random id is sure to be its own. A producer's ACL may lack XRANGE.
local function has_survived(id)
  local is_random = string.match(id, '^%d+%-%d%d%d%d%d%d%d%d%d%d$')
  return is_random and redis.pcall('XRANGE', queue.stream, id, id)[1]
end

if kept_id and has_survived(kept_id) then
  -- WAIT needs a write to cover the first one.
  redis.pcall('PUBLISH', 'taskrunner:repeated', '')
  return {kept_id}
end

local idempotency = open_idempotency(sent_keys, window)
local ids, fields = {}, headers ~= '' and {'headers', headers} or {}
if kept_id then add_retry_field(fields, first_retry_field(kept_id)) end
for i = 1, math.floor(#values / 3) do
  local shared_lock, scoped_lock, message, value, lasts = lock_keys[2 * i - 1], lock_keys[2 * i], unpack(values, 3 * i - 2, 3 * i)
  ids[i] = idempotency.first_id(i)
  local lock, is_own
  if not ids[i] and value ~= '' then lock, is_own = choose_lock(shared_lock, scoped_lock, value) end
  if lock and is_own then
    -- It has survived the failover.
    ids[i] = kept_id
  elseif lock and redis.call('SET', lock, value, 'NX', 'PX', lasts) or not ids[i] and value == '' then
    if lock and lock == scoped_lock then message = with_lock(message, lock) or message end
    ids[i] = try_append(queue, next_id(queue), 'payload', message, unpack(fields))
    if ids[i].err then
      -- No task was added, so none would release the lock.
      if lock then redis.call('DEL', lock) end
      return ids[i]
    end
    ids[i] = kept_id or ids[i]
    idempotency.remember(i, ids[i])
  end
end
idempotency.commit()
return ids

-- What start.lua and hold_back.lua need to move a fetched task out of the stream.
--
-- A *request* describes such a task: its `id`, its `batch` (or ''), its `lane_list`, and its `entry` with that entry's
-- `consumer` and number of `deliveries`. If it is held back, it keeps the first `kept_values` of the entry's list of fields and
-- values, and then gets the `last_fields`.
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"

-- Whether the consumer still has the entry, from the same delivery.
local function is_still_fetched(queue, request)
  local pending = redis.call('XPENDING', queue.stream, queue.group, request.entry, request.entry, 1, request.consumer)[1]
  if not pending then return false end
  local deliveries = pending[4]
  return deliveries == request.deliveries
end

-- Whether the task or its batch is cancelled.
local function is_cancelled(queue, request)
  if redis.call('ZSCORE', queue.cancelled, request.id) then return true end
  return request.batch ~= '' and redis.call('ZSCORE', queue.cancelled, request.batch)
end

-- The fields with which the task is held back, without any old permit. Nil if its entry was deleted.
local function fields_to_hold(queue, request)
  local stored = redis.call('XRANGE', queue.stream, request.entry, request.entry)[1]
  if not stored then return nil end

  local old_fields, fields = stored[2], {}
  for i = 1, request.kept_values, 2 do
    if old_fields[i] ~= 'permit' then push_pair(fields, old_fields[i], old_fields[i + 1]) end
  end
  for _, text in ipairs(request.last_fields) do table.insert(fields, text) end
  return fields
end

-- Acknowledges these requests' entries, deletes them unless the queue keeps entries, and removes them from the index.
-- The limits must have saved their tasks.
local function remove_entries(queue, requests)
  local entries, members = {}, {}
  for i, request in ipairs(requests) do
    entries[i] = request.entry
    members[i] = index_member(request.id, request.entry)
  end
  redis.call('XACK', queue.stream, queue.group, unpack(entries))
  if queue.deletes then redis.call('XDEL', queue.stream, unpack(entries)) end
  -- The index only speeds up searches, so an error is ignored.
  redis.pcall('ZREM', queue.index, unpack(members))
end

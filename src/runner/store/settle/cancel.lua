-- Cancels a task that is in the queue, is held back, waits for a retry, or runs. Searches one step, and is called again for
-- the rest.
-- KEYS: those of `queue`.
-- ARGV: those of `queue`; then the task's id, the channel that announces cancelled tasks, and the cursor (empty at first).
-- Returns 'removed'; 'requested' if an instance has to end the task, or has done so during the search; 'none' if there is no
-- such task; or a cursor.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../includes/streams.lua"
--#include "../limits/opened.lua"
--#include "../workflow/lifetimes.lua"
--#include "end.lua"
--#include "places.lua"

local queue = new_queue(KEYS, ARGV)
local id, channel, cursor = unpack(ARGV, 6, 8)

local endings, retries, retries_index = open_endings(queue), queue.retries, queue.retries_index
local cancelled, stream = queue.cancelled, queue_stream(queue.stream, queue.group)
check_access(cancelled, 'ZREM')

-- Keeps the id where all instances look, and notifies them.
local function request()
  local now = server_millis()
  -- Those that no instance of this version has ended.
  local outdated = redis.call('ZRANGE', cancelled, '-inf', digits(now - CANCELLATION_LASTS), 'BYSCORE', 'LIMIT', 0, 1000)
  call_in_parts('ZREM', cancelled, outdated)
  redis.call('ZADD', cancelled, digits(now), id)
  redis.call('PEXPIRE', cancelled, CANCELLATION_LASTS)
  -- If the user may not publish, the instances find the id with their next heartbeats.
  redis.pcall('PUBLISH', channel, id)
  return 'requested'
end

local function remove(task)
  endings.add(task)
  endings.commit()
  return 'removed'
end

-- Returns nothing unless this is the task's entry, and it has not ended.
local function cancel_entry(entry, fields)
  local task_id, is_ours = stream.task(entry, fields)
  local pending = task_id == id and is_ours and stream.open(entry)
  if not pending then return nil end
  return stream.state(pending[2]) == 'running' and request() or remove(entry_task(queue, id, entry, fields, pending))
end

-- At every step, since a task can move there during the search.
local record = used_limits(queue) and queue.opened_limits.task(id)
if record and record.fields then return remove({id = id, record = record}) end

local place, from = string.match(cursor, '^(%S+) (.*)$')
if not place then
  local entry_id = record and record.entry or string.match(id, '^%d+%-%d+$')
  local entry = entry_id and redis.call('XRANGE', stream.key, entry_id, entry_id)[1]
  local outcome = entry and cancel_entry(entry[1], entry[2])
  if outcome then return outcome end
  -- It can be among the retries, or back in the stream as another entry. From now on it does not go from there to the retries.
  request()
  place, from = 'retries', '0'
end
if place == 'retries' then
  local prefix, members_left, bytes_left = cmsgpack.pack(id), 1000, 1048576
  repeat
    -- A few at a time, since the server copies all that it scans.
    local found
    from, found = unpack(redis.call('ZSCAN', retries, from, 'COUNT', 8))
    for i = 1, #found, 2 do
      if string.sub(found[i], 1, #prefix) == prefix then return remove(failing_task(retries, retries_index, found[i])) end
    end
    members_left, bytes_left = members_left - math.max(#found / 2, 1), bytes_left - size_of(found)
  until from == '0' or members_left <= 0 or bytes_left <= 0
  if from ~= '0' then return 'retries ' .. from end
  -- The new entry of a failed task comes after its first one.
  from = stream.start()
  if string.match(id, '^%d+%-%d+$') and is_before(from, id) then from = '(' .. id end
end
local outcome
local last, has_more = walk_stream('XRANGE', stream.key, from, '+', 1000, function(entry, fields)
  outcome = outcome or cancel_entry(entry, fields)
end)
if outcome or has_more then return outcome or 'stream (' .. last end
-- If the id is gone, an instance has ended the task meanwhile.
return redis.call('ZREM', cancelled, id) == 1 and 'none' or 'requested'

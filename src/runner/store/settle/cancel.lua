-- Cancels a task that is in the queue, is held back, waits for a retry, or runs. Searches one step, and is called again for
-- the rest.
-- KEYS: those of `queue`.
-- ARGV: those of `queue`; then the task's id, the channel that announces cancelled tasks, and the cursor (empty at first).
-- Returns 'removed'; 'requested' if an instance has to end the task, or has done so during the search; 'none' if there is no
-- such task; or a cursor.
-- With the cursor 'listed', any number of ids follow instead of the first one. It then removes the tasks that wait and need no
-- search, until it has read 256 kB. It returns how many ids it has dealt with, and those that it has removed.
-- The cursor 'early' is the same, but leaves the last listed member of each batch, so that no batch finishes.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/ids.lua"
--#include "../includes/index.lua"
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../includes/retry_member.lua"
--#include "../includes/streams.lua"
--#include "../includes/texts.lua"
--#include "../limits/opened.lua"
--#include "../limits/records.lua"
--#include "../workflow/lifetimes.lua"
--#include "../workflow/tags.lua"
--#include "end.lua"
--#include "places.lua"

local queue = new_queue(KEYS, ARGV)
local id, channel, cursor = unpack(ARGV, 6, 8)
local listed_ids = slice(ARGV, 9)

local endings, retries, retries_index = open_endings(queue), queue.retries, queue.retries_index
local cancelled, stream = queue.cancelled, queue_stream(queue.stream, queue.group)
check_access(cancelled, 'ZREM')

-- Keeps the id where all instances look, and notifies them.
local function request()
  local now = server_millis()
  redis.call('ZADD', cancelled, digits(now), id)
  -- Those that no instance of this version has ended.
  local outdated = redis.call('ZRANGE', cancelled, '-inf', digits(now - CANCELLATION_LASTS), 'BYSCORE', 'LIMIT', 0, BUDGET_ENTRIES)
  call_in_parts('ZREM', cancelled, outdated)
  redis.call('PEXPIRE', cancelled, CANCELLATION_LASTS)
  -- If the user may not publish, the instances find the id with their next heartbeats.
  redis.pcall('PUBLISH', channel, id)
  return 'requested'
end

local function cancel(task)
  if task.is_running then return request() end
  endings.add(task)
  endings.commit()
  return 'removed'
end

-- What `endings.add` needs. Nothing unless this is the task's entry, and it has not ended.
local function task_in_entry(wanted, entry, fields)
  local task_id, is_ours = stream.task(entry, fields)
  local pending = task_id == wanted and is_ours and stream.open(entry)
  if not pending then return nil end
  local task = entry_task(queue, wanted, entry, fields, pending)
  task.is_running = stream.state(pending[2]) == 'running'
  return task
end

local bytes_read = 0
local function task_at(wanted, entry_id)
  local entry = entry_id and redis.call('XRANGE', stream.key, entry_id, entry_id)[1]
  if not entry then return nil end
  bytes_read = bytes_read + size_of(entry[2])
  return task_in_entry(wanted, entry[1], entry[2])
end

-- Finds a task without a search. An index that cannot be read counts as empty.
local function look_up(wanted)
  local record = used_limits(queue) and queue.opened_limits.task(wanted)
  if record and record.fields then
    bytes_read = bytes_read + size_of_fields(record.fields)
    return {id = wanted, record = record}
  end
  local task = task_at(wanted, record and record.entry or string.match(wanted, '^%d+%-%d+$'))
  if task then return task end

  local is_read, member, probed = pcall(find_retry, queue, wanted)
  bytes_read = bytes_read + (probed or 0)
  if is_read and member then return failing_task(retries, retries_index, member) end
  local from, to = index_range_of_task(wanted)
  local indexed = redis.pcall('ZRANGE', queue.index, from, to, 'BYLEX', 'LIMIT', 0, 1)[1]
  return indexed and task_at(wanted, indexed_entry(indexed))
end

local function batch_of_task(task)
  local fields = task.fields or queue.opened_limits.list_fields(task.id, task.record.fields)
  return batch_of((tag_of(fields)))
end

if cursor == 'listed' or cursor == 'early' then
  local examined, removed, last_members = 0, {}, {}
  while examined < #listed_ids and bytes_read < CANCEL_BUDGET_BYTES do
    examined = examined + 1
    local task = look_up(listed_ids[examined])
    local batch = task and cursor == 'early' and batch_of_task(task)
    -- This member stays for now, and so the previous one can go.
    if batch then task, last_members[batch] = last_members[batch], task end
    if task and not task.is_running then
      endings.add(task)
      removed[#removed + 1] = task.id
    end
  end
  if removed[1] then endings.commit() end
  return {examined, removed}
end

-- At every step, since a task can be held back during the search.
local known = look_up(id)
if known then return cancel(known) end

local place, from = string.match(cursor, '^(%S+) (.*)$')
if not place then
  -- It can be among the retries, or back in the stream as another entry. From now on it does not go from there to the retries.
  request()
  place, from = 'retries', '0'
end
if place == 'retries' then
  local prefix, members_left, bytes_left = retry_member_prefix(id), BUDGET_ENTRIES, BUDGET_BYTES
  repeat
    -- A few at a time, since the server copies all that it scans.
    local found
    from, found = unpack(redis.call('ZSCAN', retries, from, 'COUNT', 8))
    for i = 1, #found, 2 do
      if starts_with(found[i], prefix) then return cancel(failing_task(retries, retries_index, found[i])) end
    end
    members_left, bytes_left = members_left - math.max(#found / 2, 1), bytes_left - size_of(found)
  until from == '0' or members_left <= 0 or bytes_left <= 0
  if from ~= '0' then return 'retries ' .. from end
  -- The new entry of a failed task comes after its first one.
  from = stream.start()
  if string.match(id, '^%d+%-%d+$') and is_before(from, id) then from = '(' .. id end
end
local task, following = nil, {}
local last, has_more = walk_stream('XRANGE', stream.key, from, '+', BUDGET_ENTRIES, function(entry, fields)
  if not task then
    task = task_in_entry(id, entry, fields)
    return
  end
  local task_id, is_ours = stream.task(entry, fields)
  if task_id ~= entry and is_ours and stream.open(entry) then push_pair(following, task_id, entry) end
end)
if task then
  local outcome = cancel(task)
  -- Whoever cancels a list of tasks asks for these next.
  index_entries(queue.index, stream.key, following)
  return outcome
end
if has_more then return 'stream (' .. last end
-- If the id is gone, an instance has ended the task meanwhile.
return redis.call('ZREM', cancelled, id) == 1 and 'none' or 'requested'

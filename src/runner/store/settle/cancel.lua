-- Cancels a task that is in the queue, is held back, waits for a retry, or runs. Searches one step, and is called again for
-- the rest.
-- KEYS: those of `queue`.
-- ARGV: those of `queue`; then the task's id, the channel that announces cancelled tasks, and the cursor (empty at first).
-- Returns 'removed'; 'requested' if an instance has to end the task, or has done so during the search; 'none' if there is no
-- such task; or a cursor.
-- With the cursor 'listed', any number of ids follow instead of the first one. It then removes the tasks that wait and need no
-- search, until it has read 256 kB. It returns how many ids it has dealt with, and those that it has removed.
-- The cursor 'early' is the same, but leaves the last listed member of each batch, so that no batch finishes.
--#include "../includes/access.lua"
--#include "../includes/cancellations.lua"
--#include "../includes/ids.lua"
--#include "../includes/index.lua"
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../includes/retry_member.lua"
--#include "../includes/streams.lua"
--#include "../includes/texts.lua"
--#include "../limits/opened.lua"
--#include "../limits/task_record.lua"
--#include "../workflow/tags.lua"
--#include "end.lua"
--#include "places.lua"

local queue = new_queue(KEYS, ARGV)
local id, channel, cursor = unpack(ARGV, 6, 8)
local listed_ids = slice(ARGV, 9)

local endings = open_endings(queue)
local stream = queue_stream(queue.stream, queue.group)
local bytes_read = 0
check_access(queue.cancelled, 'ZREM')

local function is_entry_id(text) return string.find(text, '^%d+%-%d+$') ~= nil end

-- Ends a task, or asks its instance to. Returns the script's reply.
local function cancel(task)
  if task.is_running then
    list_cancelled(queue.cancelled, id, channel)
    return 'requested'
  end
  endings.add(task)
  endings.commit()
  return 'removed'
end

-- Returns the task with the id `wanted`, as `endings.add` takes it. Nil if this entry has another task, belongs to another
-- group, or was acknowledged.
local function task_in_entry(wanted, entry, fields)
  local task_id, is_ours = stream.task(entry, fields)
  if task_id ~= wanted or not is_ours then return nil end
  local pending = stream.open(entry)
  if not pending then return nil end

  local task = entry_task(queue, wanted, entry, fields, pending)
  local consumer = pending[2]
  task.is_running = stream.state(consumer) == 'running'
  return task
end

-- Reads an entry, and returns its task if that has the id `wanted` and has not ended. `entry_id` may be nil.
local function task_at(wanted, entry_id)
  local entry = entry_id and redis.call('XRANGE', stream.key, entry_id, entry_id)[1]
  if not entry then return nil end
  local fields = entry[2]
  bytes_read = bytes_read + size_of(fields)
  return task_in_entry(wanted, entry[1], fields)
end

-- Finds a task through the index of the retries, or that of the stream. An index that cannot be read counts as empty.
local function look_up_in_indexes(wanted)
  local is_read, member, bytes = pcall(find_retry, queue, wanted)
  if is_read then
    bytes_read = bytes_read + bytes
    if member then return failing_task(queue.retries, queue.retries_index, member) end
  end

  local from, to = index_range_of_task(wanted)
  local indexed = redis.pcall('ZRANGE', queue.index, from, to, 'BYLEX', 'LIMIT', 0, 1)[1]
  return indexed and task_at(wanted, indexed_entry(indexed))
end

-- Finds a task without a search: behind a limit, in the entry that its record or its id names, or through an index.
local function look_up(wanted)
  local record = used_limits(queue) and queue.opened_limits.task(wanted)
  if record and is_held_back(record) then
    bytes_read = bytes_read + size_of_fields(record.fields)
    return {id = wanted, record = record}
  end

  local likely_entry = record and record.entry
  -- A task's id is usually that of its first entry.
  if not likely_entry and is_entry_id(wanted) then likely_entry = wanted end
  return task_at(wanted, likely_entry) or look_up_in_indexes(wanted)
end

-- The id of a task's batch, if it has one. A task that a limit holds back has its fields in its `record`.
local function batch_of_task(task)
  local fields = task.fields or queue.opened_limits.list_fields(task.record)
  local tag = tag_of(fields)
  return batch_of(tag)
end

-- Removes the listed tasks that wait and need no search, optionally except the last of each batch. Returns the script's reply.
local function remove_listed(spares_last_members)
  local examined = 0
  local removed = {}
  local spared_by_batch = {}
  while examined < #listed_ids and bytes_read < CANCEL_BUDGET_BYTES do
    examined = examined + 1
    local task = look_up(listed_ids[examined])
    local batch = task and spares_last_members and batch_of_task(task)
    if batch then
      -- This member stays for now, and so the previous one can go.
      local previous = spared_by_batch[batch]
      spared_by_batch[batch] = task
      task = previous
    end
    if task and not task.is_running then
      endings.add(task)
      table.insert(removed, task.id)
    end
  end

  if #removed > 0 then endings.commit() end
  return {examined, removed}
end

-- Searches one step of the retries, and cancels the task if it is there. Returns the script's reply, or nil at the set's end.
local function search_retries(scan_cursor)
  local prefix = retry_member_prefix(id)
  local members_left = BUDGET_ENTRIES
  local bytes_left = BUDGET_BYTES
  while members_left > 0 and bytes_left > 0 do
    -- A few at a time, since the server copies all that it scans.
    local next_cursor, members_and_scores = unpack(redis.call('ZSCAN', queue.retries, scan_cursor, 'COUNT', 8))
    for i = 1, #members_and_scores, 2 do
      local member = members_and_scores[i]
      if starts_with(member, prefix) then return cancel(failing_task(queue.retries, queue.retries_index, member)) end
    end
    if next_cursor == '0' then return nil end

    scan_cursor = next_cursor
    members_left = members_left - math.max(#members_and_scores / 2, 1)
    bytes_left = bytes_left - size_of(members_and_scores)
  end
  return 'retries ' .. scan_cursor
end

-- Searches one step of the stream, and cancels the task if it is there. Returns the script's reply, or nil at the stream's end.
local function search_stream(from)
  local task
  -- A caller that cancels many tasks probably asks for the following ones next, so index those to save further searches.
  local following = {}
  local last, has_more = walk_stream('XRANGE', stream.key, from, '+', BUDGET_ENTRIES, function(entry, fields)
    if not task then
      task = task_in_entry(id, entry, fields)
      return
    end
    local task_id, is_ours = stream.task(entry, fields)
    -- A task whose id is that of its entry is found without the index.
    local needs_index = task_id ~= entry and is_ours and stream.open(entry)
    if needs_index then push_pair(following, task_id, entry) end
  end)

  if task then
    local reply = cancel(task)
    index_entries(queue.index, stream.key, following)
    return reply
  end
  if has_more then return 'stream (' .. last end
  return nil
end

-- Removes the cancellation request that was stored when the search began, after finding nothing. Returns the script's reply.
local function withdraw_request()
  if redis.call('ZREM', queue.cancelled, id) == 1 then return 'none' end
  -- The id is gone, so an instance has ended the task meanwhile.
  return 'requested'
end

if cursor == 'listed' or cursor == 'early' then return remove_listed(cursor == 'early') end

-- At every step, since a task can be held back during the search.
local known = look_up(id)
if known then return cancel(known) end

local place, from = string.match(cursor, '^(%S+) (.*)$')
if not place then
  -- It can be among the retries, or back in the stream as another entry. From now on it does not go from there to the retries.
  list_cancelled(queue.cancelled, id, channel)
  place, from = 'retries', '0'
end
if place == 'retries' then
  local reply = search_retries(from)
  if reply then return reply end

  from = stream.start()
  -- The new entry of a failed task comes after its first one.
  if is_entry_id(id) and is_before(from, id) then from = '(' .. id end
end
return search_stream(from) or withdraw_request()

-- Acknowledges entries whose tasks have failed, and keeps the tasks in a sorted set until their next attempt is due. One
-- without a delay goes straight back to the stream.
-- KEYS: stream, retries, cancelled tasks, the indexes of the first two, the lock of each unique task, and the
-- queue's keys.
-- ARGV: group, whether to delete the entries from the stream (1 or 0), the channel on which to notify the leader (empty
-- if no task is due soon), then for each entry: its id; its consumer and its number of deliveries, which show that
-- nobody else has it; after how many ms it is due; its member of the set; how many of the entry's values the server
-- has to copy into that member; the value of its lock, and for how many ms that lasts from now on (both empty if it has
-- no lock).
-- Returns the ids of the entries that were deleted from the stream before.
--#include "../../../lua/time.lua"
--#include "../includes/index.lua"
--#include "../includes/append.lua"
--#include "../limits/opened.lua"
--#include "../includes/ended.lua"

local stream, retries, cancelled, stream_index, retries_index = unpack(KEYS, 1, 5)
local group, deletes, channel, first_entry = ARGV[1], ARGV[2] == '1', ARGV[3], ARGV[4]

-- Redis rolls nothing back, so each command is tried first in a way that changes nothing: a missing right fails here. And
-- after a script's first write, a server that is out of memory lets it finish.
redis.call('XACK', stream, group, '0-0')
if deletes then redis.call('XDEL', stream, '0-0') end
redis.call('ZADD', retries, 'XX', 0, '')
redis.call('XRANGE', stream, '0-0', '0-0')
-- Rounded up, since a task must not run early.
local now = math.ceil(server_micros() / 1000)
local has_cancelled = redis.call('EXISTS', cancelled) == 1
-- Entries that fail together are usually neighbours, so one call finds most of them.
local known = {}
for _, entry in ipairs(redis.call('XPENDING', stream, group, first_entry, '+', (#ARGV - 3) / 8)) do known[entry[1]] = entry end

-- Puts the entry's first values before the member's fields. Returns nil if the entry was deleted.
local function with_copy(member, id, count)
  local entry = redis.call('XRANGE', stream, id, id)[1]
  if not entry then return nil end
  local fields, first_id, last, why = {unpack(entry[2], 1, count)}, cmsgpack.unpack(member)
  for _, value in ipairs(last) do fields[#fields + 1] = value end
  return cmsgpack.pack(first_id, fields, why)
end

local appended = {}
local function append_member(member)
  local task_id, fields = cmsgpack.unpack(member)
  local entry_id, count = try_append(stream, unpack(fields)), #appended
  if type(entry_id) ~= 'string' then return false end
  appended[count + 1], appended[count + 2] = task_id, entry_id
  return entry_id
end

local function end_task(member)
  local task_id, fields = cmsgpack.unpack(member)
  task_ended(task_id, 'cancelled', fields)
end

local ended, deleted, added, scores, next_lock = {}, {}, {}, {}, 6
local limits = used_limits()
local has_index, unindexed, indexed = redis.call('EXISTS', stream_index) == 1, {}, {}
for i = 4, #ARGV, 8 do
  local id, consumer, deliveries, delay, sent_member, copied, value, lasts = unpack(ARGV, i, i + 7)
  local member, lock = sent_member, nil
  if value ~= '' then lock, next_lock = KEYS[next_lock], next_lock + 1 end
  local pending = known[id] or redis.call('XPENDING', stream, group, id, id, 1)[1]
  -- Otherwise an earlier call has done this, and its reply was lost; or the entry was taken over.
  if pending and pending[2] == consumer and pending[4] == tonumber(deliveries) then
    ended[#ended + 1] = id
    local is_long = tonumber(delay) >= SHORT_DELAY
    local _, task_id
    if has_index or is_long or has_cancelled or limits then _, task_id = cmsgpack.unpack_one(member) end
    if has_index and task_id ~= id then unindexed[#unindexed + 1] = task_id .. ' ' .. id end
    local holder = lock and redis.pcall('GET', lock)
    if copied ~= '0' then member = with_copy(member, id, tonumber(copied)) end
    if has_cancelled and redis.call('ZREM', cancelled, task_id) == 1 then
      -- The instance has not heard of it in time.
      end_task(member or sent_member)
      if holder == value then redis.pcall('DEL', lock) end
    elseif member then
      local entry_id = delay == '0' and append_member(member)
      if limits then limits.task_failed(task_id, now + delay, entry_id) end
      if not entry_id then
        local score, count = scores[delay] or digits(now + delay), #added
        scores[delay], added[count + 1], added[count + 2] = score, score, member
        if is_long then indexed[#indexed + 1], indexed[#indexed + 2] = score, task_id end
      end
      -- The lock may have expired while the task ran. If it cannot be set, the task is kept all the same.
      if lock and (not holder or holder == value) then redis.pcall('SET', lock, value, 'PX', lasts) end
    else
      deleted[#deleted + 1] = id
      end_task(sent_member)
    end
  end
end
-- In this order, so that no task is lost if one of these fails.
if #added > 0 then redis.call('ZADD', retries, unpack(added)) end
if #ended > 0 then
  finish_ended()
  redis.call('XACK', stream, group, unpack(ended))
  if deletes then redis.call('XDEL', stream, unpack(ended)) end
end
if #unindexed > 0 then redis.pcall('ZREM', stream_index, unpack(unindexed)) end
if #indexed > 0 then redis.pcall('ZADD', retries_index, unpack(indexed)) end
if #appended > 0 and is_longer(stream, LONG_STREAM) then index_entries(stream_index, stream, appended) end
-- If the user may not publish, the leader finds the tasks at its next look.
if #added > 0 and channel ~= '' then redis.pcall('PUBLISH', channel, 'retry') end
return deleted

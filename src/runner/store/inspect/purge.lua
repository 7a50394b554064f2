-- Deletes one step of the tasks in a state, with their index entries.
-- KEYS: the stream or sorted set, its index (except for delayed tasks), cancelled tasks (except also for dead letters),
-- and the queue's keys (except for dead letters and the shared delayed tasks).
-- ARGV: state, group, cursor (empty at first), whether to keep what other groups or queues may need (1 or 0),
-- the queue's name as JSON.
-- Returns the next cursor (nil at the end), the number of deleted tasks, and the messages of those that may hold a lock.
--#include "../includes/queue_keys.lua"
--#include "../includes/lists.lua"
--#include "../includes/streams.lua"
--#include "../includes/sets.lua"
--#include "../includes/ended.lua"

local key, index, cancelled = unpack(KEYS, 1, 3)
local state, group, cursor, keeps, queue_json = ARGV[1], ARGV[2], ARGV[3], ARGV[4] == '1', ARGV[5]

local LIMIT = 1000
local removed, indexed, task_ids, messages = {}, {}, {}, {}
-- Redis rolls nothing back, so a missing permission has to fail before the first deletion.
if index then redis.call('ZREM', index, '') end

local function note(task_id, fields)
  task_ids[#task_ids + 1] = task_id
  if cancelled then task_ended(task_id, 'cancelled', fields) end
  local message = to_map(fields).payload
  if message and string.find(message, '"unique"%s*:%s*true') then table.insert(messages, string.sub(message, 1, 1048576)) end
end

local function remove(command, from, members)
  if from and #members > 0 then redis.call(command, from, unpack(members)) end
end

-- The set that the group shares with Go can hold the delayed tasks of several queues.
local function is_for_other_queue(member)
  local at = string.match(member, ',"time":%d+,()')
  at = at and string.match(member, '^"queue":()', at)
  if not at then return keeps end
  return string.sub(member, at, at + #queue_json - 1) ~= queue_json
end

if state == 'delayed' or state == 'failing' then
  -- The cursor starts with how many are left of the initial number, so that new tasks do not prolong the purge.
  local left, at = string.match(cursor == '' and redis.call('ZCARD', key) .. ' ' or cursor, '^(%d+) (.*)$')
  left = tonumber(left)
  at = walk_set(key, at, math.min(left, LIMIT), function(member)
    left = left - 1
    if state == 'delayed' and is_for_other_queue(member) then return end
    removed[#removed + 1] = member
    if state == 'failing' then note(unpack_failing(member)) else note('', {}) end
    if state == 'delayed' and queue_keys.stream then
      local id, tag = string.match(member, '^{"id":"([^"]+)","task":".-","time":%d+,"queue":".-",()')
      tag = tag and string.match(member, '^"headers":{"":"(%d+)"', tag)
      if tag then task_ended(id, 'cancelled', tag) end
    end
  end)
  remove('ZREM', key, removed)
  remove('ZREM', index, task_ids)
  -- The members that the cursor would skip are gone.
  cursor = at and left > 0 and left .. ' ' .. string.gsub(at, ' %d+ ', ' 0 ', 1)
else
  -- The cursor starts with the newest id at the first step, for the same reason.
  local to, at = string.match(cursor == '' and newest_id(key) .. ' ' or cursor, '^(%S+) (.*)$')
  local stream = (state == 'dead' and dead_letters or queue_stream)(key, group)
  if state == 'dead' then
    local last, has_more = walk_stream('XRANGE', key, at == '' and '-' or '(' .. at, to, LIMIT, function(id, fields)
      local task_id, is_ours, has_no_group = stream.task(id, fields)
      if not is_ours or keeps and has_no_group then return end
      removed[#removed + 1], indexed[#indexed + 1] = id, task_id .. ' ' .. id
      note(task_id, {})
    end)
    at = has_more and last
    remove('XDEL', key, removed)
  else
    local fetched, skip_to = {}, nil
    at = walk_queue(stream, state, at, to, LIMIT, function(id, fields, pending)
      local task_id, is_ours = stream.task(id, fields)
      if is_ours then removed[#removed + 1] = id end
      if task_id ~= id then indexed[#indexed + 1] = task_id .. ' ' .. id end
      if pending then fetched[#fetched + 1] = id else skip_to = id end
      if is_ours then note(task_id, fields) end
    end)
    redis.call('XACK', key, group, '0-0')
    if not keeps then
      remove('XDEL', key, removed)
    elseif skip_to then
      redis.call('XGROUP', stream.has_group and 'SETID' or 'CREATE', key, group, skip_to)
      stream.delivered = skip_to
    end
    redis.call('XACK', key, group, '0-0', unpack(fetched))
  end
  remove('ZREM', index, indexed)
  drop_passed_mark(stream, index)
  cursor = at and to .. ' ' .. at
end
if queue_keys.stream then finish_ended() end
remove('ZREM', cancelled, task_ids)
return {cursor or false, #task_ids, messages}

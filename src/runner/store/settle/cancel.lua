-- Cancels a task that is in the queue, is held back, waits for a retry, or runs. Looks at a part of them, and is called again for the rest.
-- KEYS: stream, retries, cancelled tasks, the indexes of the first two, and the queue's keys.
-- ARGV: group, the task's id, the channel that announces cancelled tasks, for how many ms an id stays among these, and where
-- to go on (empty at the first call).
-- Returns 'removed', and the beginning of its message, which has its lock; 'requested' if an instance has the task, and has to
-- end it; 'none' if there is no such task; or 'more', and where to go on.
--#include "../../../lua/time.lua"
--#include "../includes/lists.lua"
--#include "../limits/opened.lua"
--#include "../includes/ended.lua"

local stream, retries, cancelled, stream_index, retries_index = unpack(KEYS, 1, 5)
local group, id, channel, kept_for, cursor = unpack(ARGV, 1, 5)

-- Changes nothing. After a script's first write, a server that is out of memory lets it finish.
redis.call('ZREM', cancelled, '')

-- Keeps the id where all instances look, and notifies them.
local function request()
  local now = server_millis()
  redis.call('ZADD', cancelled, digits(now), id)
  redis.call('PEXPIRE', cancelled, kept_for)
  -- Those that no instance of this version has ended.
  local oldest = redis.call('ZRANGE', cancelled, 0, 0, 'WITHSCORES')
  while now - oldest[2] > tonumber(kept_for) do
    redis.call('ZREM', cancelled, oldest[1])
    oldest = redis.call('ZRANGE', cancelled, 0, 0, 'WITHSCORES')
  end
  -- If the user may not publish, the instances find the id with their next heartbeats.
  redis.pcall('PUBLISH', channel, id)
end

local function removed(fields)
  finish_ended()
  redis.call('ZREM', cancelled, id)
  local beginning = ''
  for i = 1, #fields, 2 do
    if fields[i] == 'payload' then beginning = string.match(fields[i + 1], '^(.-),"payload":') or '' end
  end
  return {'removed', beginning}
end

local function last_delivered()
  for _, info in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
    local of = to_map(info)
    if of.name == group then return of['last-delivered-id'] end
  end
  return '0-0'
end

-- A task that has failed or was delayed has its id in the field `retry`.
local function is_of_task(entry)
  local fields = entry[2]
  local first_id = fields[#fields - 1] == 'retry' and string.match(fields[#fields], '^(%S+) %d+ ')
  return (first_id or entry[1]) == id
end

-- Cancels the task of an entry, unless it has ended.
local function cancel(entry)
  -- Without a group nothing is pending.
  if #redis.pcall('XPENDING', stream, group, entry[1], entry[1], 1) > 0 then
    request()
    return {'requested'}
  end
  if #redis.call('XRANGE', stream, '(' .. last_delivered(), entry[1], 'COUNT', 1) > 0 then
    task_ended(id, 'cancelled', entry[2])
    redis.call('XDEL', stream, entry[1])
    redis.pcall('ZREM', stream_index, id .. ' ' .. entry[1])
    return removed(entry[2])
  end
end

-- At every step, since a task can move there during the search.
local held_back = cancel_held_back(id)
if held_back then return removed(held_back) end

local place, from = string.match(cursor, '^(%S+) (.*)$')
if not place then
  local admitted = used_limits() and used_limits().task(id)
  local entry_id = admitted and admitted.entry or string.match(id, '^%d+%-%d+$')
  if entry_id then
    local entry = redis.call('XRANGE', stream, entry_id, entry_id)[1]
    local outcome = entry and is_of_task(entry) and cancel(entry)
    if outcome then return outcome end
  end
  -- It can be among the retries, or back in the stream as another entry. From now on it does not go from there to the retries.
  request()
  place, from = 'retries', '0'
end
if place == 'retries' then
  local found = redis.call('ZSCAN', retries, from, 'MATCH', cmsgpack.pack(id) .. '*', 'COUNT', 1000)
  local task = found[2][1]
  if task then
    local _, fields = cmsgpack.unpack(task)
    task_ended(id, 'cancelled', fields)
    redis.call('ZREM', retries, task)
    redis.pcall('ZREM', retries_index, id)
    return removed(fields)
  end
  if found[1] ~= '0' then return {'more', 'retries ' .. found[1]} end
  if redis.call('EXISTS', stream) == 1 then
    -- All entries before the first pending one have ended, and the new entry of a failed task comes after its first one.
    local pending = redis.pcall('XPENDING', stream, group, '-', '+', 1)
    from = pending[1] and pending[1][1] or '(' .. last_delivered()
    local first, own = tonumber(string.match(from, '%d+')), tonumber(string.match(id, '^(%d+)%-%d+$'))
    if own and own > first then from = '(' .. id end
  end
end
local left = 1048576
for _ = 1, 1000 do
  -- One by one, since a whole range could be too large.
  local entry = redis.call('XRANGE', stream, from, '+', 'COUNT', 1)[1]
  -- If the id is gone, an instance has ended the task meanwhile.
  if not entry then return {redis.call('ZREM', cancelled, id) == 1 and 'none' or 'requested'} end
  local outcome = is_of_task(entry) and cancel(entry)
  if outcome then return outcome end
  from = '(' .. entry[1]
  left = left - size_of(entry[2])
  if left < 0 then break end
end
return {'more', 'stream ' .. from}

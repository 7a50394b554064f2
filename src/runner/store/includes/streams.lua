-- Reading the queue's stream and the dead letters in bounded steps.
--#include "emptied.lua"
--#include "ids.lua"
--#include "index_member.lua"
--#include "lists.lua"
--#include "messages.lua"
--#include "reads.lua"
--#include "retry_field.lua"

local function later_id(id, other) return is_before(id, other) and other or id end

local function newest_id(key)
  local entry = redis.call('XREVRANGE', key, '+', '-', 'COUNT', 1)[1]
  return entry and entry[1] or '0-0'
end

-- Whether a backward range from this bound leaves out that id and all later ones.
local function is_past(bound, id)
  local ms, number = string.match(bound, '(%d+)%-?(%d*)')
  return bound == '(' .. id or ms and is_before(ms .. '-' .. (number ~= '' and number or '18446744073709551615'), id)
end

-- Visits at most `limit` entries or 1 MiB. Returns the last id visited, and whether there may be more.
local function walk_stream(command, key, from, to, limit, visit)
  local count, bytes_left, last = 1, BUDGET_BYTES, nil
  local oldest = command == 'XREVRANGE' and redis.call('XRANGE', key, '-', '+', 'COUNT', 1)[1]
  while limit > 0 and bytes_left > 0 do
    -- Redis goes through the whole stream for a backward range that begins before its first entry.
    if oldest and is_past(from, oldest[1]) then return last, false end
    local entries, bytes = redis.call(command, key, from, to, 'COUNT', math.min(count, limit)), 0
    if #entries == 0 then return last, false end
    for _, entry in ipairs(entries) do
      last, bytes = entry[1], bytes + size_of(entry[2])
      visit(last, entry[2])
    end
    from, limit, bytes_left = '(' .. last, limit - #entries, bytes_left - bytes
    count = next_read_count(count, bytes)
  end
  return last, true
end

-- The queue's stream as one group sees it. `dead_letters` has the same functions.
local function queue_stream(key, group)
  local self = {key = key, group = group, kind = 'entry', delivered = '0-0'}
  for _, info in ipairs(redis.call('EXISTS', key) == 1 and redis.call('XINFO', 'GROUPS', key) or {}) do
    info = to_map(info)
    if info.name == group then
      self.has_group, self.delivered = true, info['last-delivered-id']
    else
      self.is_shared = true
    end
  end

  local function pending(from, to) return self.has_group and redis.call('XPENDING', key, group, from, to, 1)[1] end

  -- The id of an entry's task, and whether the task belongs to this group.
  function self.task(id, fields)
    local first_id, _, owner = read_retry_field(fields)
    return first_id or id, not (self.is_shared and owner and owner ~= '' and owner ~= group)
  end

  -- Nothing if the group has acknowledged the entry. Otherwise its XPENDING row, which is empty if it was not fetched.
  function self.open(id) return is_before(self.delivered, id) and {} or pending(id, id) end

  -- The state of an unacknowledged entry that this consumer has, or that nobody has.
  function self.state(consumer)
    if not consumer or consumer == group .. ':returned' or consumer == group .. ':suspects' then return 'waiting' end
    return string.find(consumer, group .. ':unknown:', 1, true) == 1 and 'unhandled' or 'running'
  end

  -- Where the range of unacknowledged entries starts.
  function self.start()
    local first = pending('-', '+')
    return first and first[1] or '(' .. self.delivered
  end
  return self
end

local function dead_letters(key, group)
  local self = {key = key, kind = 'dead'}
  -- Also returns whether the letter names no group.
  function self.task(id, fields)
    local named = to_map(fields)
    if named.delayed and not named.id then named.id = id_in_delayed(named.delayed) end
    return named.id or id, (named.group or group) == group, not named.group
  end
  function self.open() return {} end
  function self.start() return '0-0' end
  return self
end

-- Visits the entries in a state, or all that were 'handed back': those that consumers have, by consumer, and then the
-- waiting ones up to `to`. Returns the next cursor, which is an id and a consumer, or nil at the end.
local function walk_queue(queue, state, cursor, to, limit, visit)
  local after, current = string.match(cursor, '^(%S+) (.*)$')
  local consumers, bytes_left = {}, BUDGET_BYTES
  if queue.has_group and current ~= '' then
    for _, info in ipairs(redis.call('XINFO', 'CONSUMERS', queue.key, queue.group)) do
      info = to_map(info)
      local own = queue.state(info.name)
      local matches = own == state or state == 'handed back' and own ~= 'running'
      if matches and info.pending > 0 and info.name >= (current or '') then table.insert(consumers, info.name) end
    end
  end
  table.sort(consumers)
  for _, name in ipairs(consumers) do
    local from = name == current and '(' .. after or '-'
    for _, pending in ipairs(redis.call('XPENDING', queue.key, queue.group, from, to, limit, name)) do
      -- An entry stays pending when it is trimmed from the stream.
      local entry = redis.call('XRANGE', queue.key, pending[1], pending[1])[1] or {pending[1], {}}
      limit, bytes_left = limit - 1, bytes_left - size_of(entry[2])
      visit(entry[1], entry[2], pending)
      if limit == 0 or bytes_left <= 0 then return entry[1] .. ' ' .. name end
    end
  end
  if state ~= 'waiting' then return nil end
  local from = '(' .. later_id(current == '' and after or '0-0', queue.delivered)
  local last, has_more = walk_stream('XRANGE', queue.key, from, to, limit, visit)
  return has_more and last .. ' ' or nil
end

local function entry_row(stream, id, fields, pending)
  return {stream.kind, {id, fields}, pending and pending[2] or '', pending and pending[4] or 0}
end

-- The id up to which a stream's index is complete, if that is known.
local function read_mark(index)
  local from, to = index_range_of_mark()
  local mark = call_or({}, 'ZRANGE', index, from, to, 'BYLEX', 'LIMIT', 0, 1)[1]
  return mark and entry_in_index_mark(mark)
end

-- Removes the mark once all entries before it have ended.
local function drop_passed_mark(stream, index)
  local mark = read_mark(index)
  if mark and #redis.call('XRANGE', stream.key, stream.start(), mark, 'COUNT', 1) == 0 then
    redis.call('ZREM', index, index_mark(mark))
  end
end

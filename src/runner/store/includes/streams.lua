-- Reading the queue's stream and the dead letters in bounded steps.
-- A task's id is that of its first entry. A later entry, such as a retry, has the task's id in its field `retry`.
-- A stream's *index* finds entries by task id. Its *mark* is a member with the entry id up to which the index is complete.
--#include "emptied.lua"
--#include "ids.lua"
--#include "index_member.lua"
--#include "lists.lua"
--#include "messages.lua"
--#include "reads.lua"
--#include "retry_field.lua"
--#include "texts.lua"

local function later_id(id, other)
  if is_before(id, other) then return other end
  return id
end

-- The id of a stream's last entry, or '0-0' if it is empty.
local function newest_id(key)
  local entry = redis.call('XREVRANGE', key, '+', '-', 'COUNT', 1)[1]
  if not entry then return '0-0' end
  return entry[1]
end

-- Whether `bound`, the start of an XREVRANGE, is already below an id, so that the range cannot contain that id.
-- `bound` is '+', a time in ms, an id, or '(' and an id to exclude.
local function is_past(bound, id)
  local LARGEST_SEQUENCE = '18446744073709551615'

  if bound == '(' .. id then return true end
  local ms, sequence = string.match(bound, '(%d+)%-?(%d*)')
  if not ms then return false end
  if sequence == '' then sequence = LARGEST_SEQUENCE end
  return is_before(ms .. '-' .. sequence, id)
end

-- Calls `visit(id, fields)` for at most `limit` entries or `BUDGET_BYTES`. `command` is XRANGE or XREVRANGE.
-- Returns the last id visited, and whether there may be more.
local function walk_stream(command, key, from, to, limit, visit)
  local oldest = command == 'XREVRANGE' and redis.call('XRANGE', key, '-', '+', 'COUNT', 1)[1]
  local read_count = 1
  local bytes_left = BUDGET_BYTES
  local last_id
  while limit > 0 and bytes_left > 0 do
    -- Redis goes through the whole stream for a backward range that begins before its first entry.
    if oldest and is_past(from, oldest[1]) then return last_id, false end
    local entries = redis.call(command, key, from, to, 'COUNT', math.min(read_count, limit))
    if #entries == 0 then return last_id, false end

    local bytes = 0
    for _, entry in ipairs(entries) do
      local id, fields = entry[1], entry[2]
      bytes = bytes + size_of(fields)
      visit(id, fields)
      last_id = id
    end

    from = '(' .. last_id
    limit = limit - #entries
    bytes_left = bytes_left - bytes
    read_count = next_read_count(read_count, bytes)
  end
  return last_id, true
end

-- The queue's stream as one group sees it. Beside the functions below, it has these fields:
--   has_group   whether the group exists
--   delivered   the id of the last entry that the group has fetched
--   is_shared   whether the stream has other groups
local function queue_stream(key, group)
  local self = {key = key, group = group, kind = 'entry', delivered = '0-0'}
  if redis.call('EXISTS', key) == 1 then
    for _, row in ipairs(redis.call('XINFO', 'GROUPS', key)) do
      local info = to_map(row)
      if info.name == group then
        self.has_group = true
        self.delivered = info['last-delivered-id']
      else
        self.is_shared = true
      end
    end
  end

  -- The first XPENDING row in a range, if any: id, consumer, idle time and number of deliveries.
  local function first_pending(from, to) return self.has_group and redis.call('XPENDING', key, group, from, to, 1)[1] end

  -- The id of an entry's task, and whether the task belongs to this group.
  function self.task(entry_id, fields)
    local task_id, _, retried_by = read_retry_field(fields)
    if not task_id then return entry_id, true end

    -- Every group of the stream sees a retry's entry, but it is only for the group that has retried the task.
    local is_foreign = self.is_shared and retried_by ~= '' and retried_by ~= group
    return task_id, not is_foreign
  end

  -- Tells whether an entry is still open. Returns an empty table if the group has not fetched it, its XPENDING row if it is
  -- pending, and nil if it was acknowledged.
  function self.open(id)
    if is_before(self.delivered, id) then return {} end
    return first_pending(id, id)
  end

  -- The state of an unacknowledged entry that this consumer has. `consumer` is nil if nobody has fetched it.
  function self.state(consumer)
    if not consumer then return 'waiting' end
    -- These consumers are not processes, but names under which entries wait: those that a worker has handed back, those that are
    -- suspected of causing crashes, and those whose task name a worker did not know.
    if consumer == group .. ':returned' or consumer == group .. ':suspects' then return 'waiting' end
    if starts_with(consumer, group .. ':unknown:') then return 'unhandled' end
    return 'running'
  end

  -- The XRANGE bound at which the unacknowledged entries start.
  function self.start()
    local oldest = first_pending('-', '+')
    if oldest then return oldest[1] end
    return '(' .. self.delivered
  end
  return self
end

-- The dead letters as one group sees them. It has the same functions `task`, `open` and `start` as `queue_stream`, so that
-- callers can read either stream.
local function dead_letters(key, group)
  local self = {key = key, kind = 'dead'}

  -- Returns the id of a letter's task, whether the letter counts as this group's, and whether it names no group.
  function self.task(letter_id, fields)
    local letter = to_map(fields)
    -- A delayed task's letter has the id only in the task's JSON. If a letter has no task id at all, its own id stands in.
    local task_id = letter.id
    if not task_id and letter.delayed then task_id = id_in_delayed(letter.delayed) end

    -- Letters of delayed tasks and of format 1 name no group. They count for every group.
    local has_no_group = not letter.group
    local is_ours = has_no_group or letter.group == group
    return task_id or letter_id, is_ours, has_no_group
  end

  -- An empty table means that an entry has not ended and is not pending. Nobody fetches letters, so that is true of all.
  function self.open() return {} end

  -- The XRANGE bound at which a scan starts. No letter is ever acknowledged, so none is skipped.
  function self.start() return '0-0' end
  return self
end

-- The sorted names of the consumers that have entries in a state. `view` is from `queue_stream`. `state` is 'waiting',
-- 'unhandled', 'running', or 'handed back' for both of the first two. Names before `first_name` are left out, so that a walk can
-- resume there.
local function consumers_in_state(view, state, first_name)
  local names = {}
  for _, row in ipairs(redis.call('XINFO', 'CONSUMERS', view.key, view.group)) do
    local info = to_map(row)
    local its_state = view.state(info.name)
    local matches = its_state == state or (state == 'handed back' and its_state ~= 'running')
    if matches and info.pending > 0 and info.name >= first_name then table.insert(names, info.name) end
  end
  table.sort(names)
  return names
end

-- Calls `visit(id, fields, XPENDING row)` for at most `limit` entries of a `queue_stream` that are in a state, up to the id `to`.
-- Pending entries come first, by consumer. For the state 'waiting', those that nobody has fetched follow, without a row.
-- Returns the next cursor, or nil at the end. A cursor is empty at first, and then `<last id> <its consumer>`. The consumer is
-- empty once the walk has reached the entries that nobody has fetched.
local function walk_queue(view, state, cursor, to, limit, visit)
  local cursor_id, cursor_consumer = string.match(cursor, '^(%S+) (.*)$')
  local is_past_consumers = cursor_consumer == ''
  local consumers = {}
  if view.has_group and not is_past_consumers then consumers = consumers_in_state(view, state, cursor_consumer or '') end

  local bytes_left = BUDGET_BYTES
  for _, name in ipairs(consumers) do
    local from = '-'
    if name == cursor_consumer then from = '(' .. cursor_id end
    for _, pending in ipairs(redis.call('XPENDING', view.key, view.group, from, to, limit, name)) do
      local id = pending[1]
      -- An entry stays pending when it is trimmed from the stream.
      local entry = redis.call('XRANGE', view.key, id, id)[1] or {id, {}}
      local fields = entry[2]
      limit = limit - 1
      bytes_left = bytes_left - size_of(fields)
      visit(id, fields, pending)
      if limit == 0 or bytes_left <= 0 then return id .. ' ' .. name end
    end
  end
  if state ~= 'waiting' then return nil end

  local after = view.delivered
  if is_past_consumers then after = later_id(cursor_id, after) end
  local last_id, has_more = walk_stream('XRANGE', view.key, '(' .. after, to, limit, visit)
  if not has_more then return nil end
  return last_id .. ' '
end

-- The row that inspect/row.rs reads for an entry or a dead letter. `pending` is its XPENDING row, if it has one.
local function entry_row(stream, id, fields, pending)
  local _, consumer, _, deliveries = unpack(pending or {})
  return {stream.kind, {id, fields}, consumer or '', deliveries or 0}
end

-- The id up to which a stream's index is complete, if that is known.
local function read_mark(index)
  local from, to = index_range_of_mark()
  -- A migrating cluster slot refuses an index that this script has emptied. `call_or` then returns the empty list.
  local mark = call_or({}, 'ZRANGE', index, from, to, 'BYLEX', 'LIMIT', 0, 1)[1]
  return mark and entry_in_index_mark(mark)
end

-- Removes an index's mark once all entries up to it have ended, since a search skips those anyway.
-- `stream` is from `queue_stream` or `dead_letters`.
local function drop_passed_mark(stream, index)
  local mark = read_mark(index)
  if not mark then return end

  local open_entry = redis.call('XRANGE', stream.key, stream.start(), mark, 'COUNT', 1)[1]
  if not open_entry then redis.call('ZREM', index, index_mark(mark)) end
end

-- Counts a consumer group's backlog: the entries that it has not acknowledged.
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"

-- Returns the ids of the entries that were acknowledged but not deleted, as when a worker crashes in between. `delivered` is the
-- group's last delivered id. Returns nil beyond `BUDGET_ENTRIES` or `BUDGET_BYTES`, since so many were probably kept on purpose.
local function undeleted(stream, group, delivered)
  local ids = {}
  local from = '-'
  local bytes = 0
  local pending = redis.call('XPENDING', stream, group, '-', '+', SEARCH_BUDGET_GAPS)
  -- They lie in the gaps between the pending entries, and only the first gaps are read.
  for i = 1, SEARCH_BUDGET_GAPS do
    -- After XGROUP SETID, a pending entry can come after the last delivered one.
    local is_last = not pending[i] or is_before(delivered, pending[i][1])
    local to, entry = is_last and delivered or '(' .. pending[i][1], nil
    repeat
      entry = redis.call('XRANGE', stream, entry and '(' .. entry[1] or from, to, 'COUNT', 1)[1]
      if entry and (#ids == BUDGET_ENTRIES or bytes > BUDGET_BYTES) then return nil end
      if entry then ids[#ids + 1], bytes = entry[1], bytes + size_of(entry[2]) end
    until not entry
    if is_last then break end
    from = to
  end
  return ids
end

-- Counts the entries that a group has not acknowledged.
-- Takes the stream, the group, whether acknowledged entries are deleted, how many bytes of entries may be read
-- to count them, the consumer that holds the entries that were handed back, and the prefix of those that hold unknown
-- tasks.
-- Returns nil without a stream. `open` has the number of entries, `returned` those that were handed back, and `unhandled`
-- those that wait for an instance that knows their task. `undeleted` lists entries that no group needs any more.
-- `holders` has {consumer, count} for the pending entries.
local function backlog(stream, group, deletes, most_bytes, returned_to, unknown_prefix)
  if redis.call('EXISTS', stream) == 0 then return nil end
  local pending, delivered, lag, known, groups = 0, '0-0', nil, 0, redis.call('XINFO', 'GROUPS', stream)
  for _, info in ipairs(groups) do
    local found = to_map(info)
    if found.name == group then
      pending, delivered, lag, known = found.pending, found['last-delivered-id'], found.lag, 1
    end
  end
  local length = redis.call('XLEN', stream)
  -- If the stream's acknowledged entries can be listed, all its other entries are open.
  local left_over = deletes and (known == 0 and {} or undeleted(stream, group, delivered))
  -- A task that is running can have been trimmed from the stream.
  local open, is_estimate = math.max(length - #(left_over or {}), pending), 0
  if not left_over and #redis.call('XRANGE', stream, '-', delivered, 'COUNT', 1) == 0 then
    -- The stream has only entries that were never delivered.
    open = pending + length
  elseif not left_over then
    -- The server's `lag` is missing before 7.0, and can be too high after a deletion, a trim or a failover. So entries are
    -- counted: one by one, since a whole range could be too large.
    local new, at, left = 0, delivered, most_bytes
    while at and left > 0 do
      local entry = redis.call('XRANGE', stream, '(' .. at, '+', 'COUNT', 1)[1]
      at = entry and entry[1]
      if entry then new = new + 1 end
      left = left - size_of(entry and entry[2] or {})
    end
    -- `at` is still set if the count has stopped at `most_bytes`.
    if at and lag and lag >= new and lag < length then
      new, is_estimate = lag, 1
    elseif at then
      -- The rest is estimated as if entries were added at a constant rate.
      local info = to_map(redis.call('XINFO', 'STREAM', stream))
      local function ms(id) return tonumber(string.match(id, '^%d+')) end
      local first, last = ms(info['first-entry'][1]), ms(info['last-generated-id'])
      new = new + math.floor(length * (last - ms(at)) / math.max(last - first, 1))
      is_estimate = 1
    end
    open = pending + math.min(new, length)
  end
  local returned, unhandled = 0, 0
  local holders = pending > 0 and redis.call('XPENDING', stream, group)[4] or {}
  for _, holder in ipairs(holders) do
    if holder[1] == returned_to or holder[1] == group .. ':suspects' then returned = returned + holder[2] end
    if string.sub(holder[1], 1, #unknown_prefix) == unknown_prefix then unhandled = unhandled + holder[2] end
  end
  return {open = open, pending = pending, returned = returned, unhandled = unhandled, is_estimate = is_estimate,
    holders = holders, has_group = known, delivered = delivered, undeleted = #groups == 1 and left_over or {}}
end

-- Counts the entries that a group has not acknowledged.
-- KEYS: stream.
-- ARGV: group, whether acknowledged entries are deleted (1 or 0), how many bytes of entries may be read to count them,
-- the consumer that holds the entries that were handed back, the prefix of those that hold unknown tasks.
-- Returns the number of entries, how many of them are pending, the age of the oldest, whether the group exists, whether
-- the first number is an estimate, how many were handed back, the age of the oldest that no instance holds, and how
-- many wait for an instance that knows their task. Ages are in ms.
if redis.call('EXISTS', KEYS[1]) == 0 then return {0, 0} end
local function flat(list)
  local map = {}
  for i = 1, #list, 2 do map[list[i]] = list[i + 1] end
  return map
end
local pending, delivered, lag, known = 0, '0-0', nil, 0
for _, info in ipairs(redis.call('XINFO', 'GROUPS', KEYS[1])) do
  local group = flat(info)
  if group.name == ARGV[1] then
    pending, delivered, lag, known = group.pending, group['last-delivered-id'], group.lag, 1
  end
end
local length = redis.call('XLEN', KEYS[1])
-- A task that is running can have been trimmed from the stream.
local open, is_estimate = math.max(length, pending), 0
if ARGV[2] ~= '1' and #redis.call('XRANGE', KEYS[1], '-', delivered, 'COUNT', 1) == 0 then
  open = pending + length
elseif ARGV[2] ~= '1' then
  -- The server's `lag` is missing before 7.0, and can be too high after a deletion, a trim or a failover. So entries are
  -- counted: one by one, since a whole range could be too large.
  local new, at, left = 0, delivered, tonumber(ARGV[3])
  while at and left > 0 do
    local entry = redis.call('XRANGE', KEYS[1], '(' .. at, '+', 'COUNT', 1)[1]
    at = entry and entry[1]
    if entry then new = new + 1 end
    for _, text in ipairs(entry and entry[2] or {}) do left = left - #text end
  end
  if at and lag and lag >= new and lag < length then
    new, is_estimate = lag, 1
  elseif at then
    -- The rest is estimated as if entries were added at a constant rate.
    local stream = flat(redis.call('XINFO', 'STREAM', KEYS[1]))
    local function ms(id) return tonumber(string.match(id, '^%d+')) end
    local first, last = ms(stream['first-entry'][1]), ms(stream['last-generated-id'])
    new = new + math.floor(length * (last - ms(at)) / math.max(last - first, 1))
    is_estimate = 1
  end
  open = pending + math.min(new, length)
end
local time = redis.call('TIME')
local function age(entry)
  if not entry then return false end
  return math.max(time[1] * 1000 + math.floor(time[2] / 1000) - string.match(entry[1], '^%d+'), 0)
end
local function first_pending(...)
  return pending > 0 and redis.call('XPENDING', KEYS[1], ARGV[1], '-', '+', 1, ...)[1]
end
local returned, unhandled = 0, 0
for _, holder in ipairs(pending > 0 and redis.call('XPENDING', KEYS[1], ARGV[1])[4] or {}) do
  if holder[1] == ARGV[4] then returned = tonumber(holder[2]) end
  if string.sub(holder[1], 1, #ARGV[5]) == ARGV[5] then unhandled = unhandled + holder[2] end
end
local waiting = first_pending(ARGV[4]) or redis.call('XRANGE', KEYS[1], '(' .. delivered, '+', 'COUNT', 1)[1]
return {open, pending, age(first_pending() or waiting), known, is_estimate, returned, age(waiting), unhandled}

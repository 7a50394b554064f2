-- Counts the entries that a group has not acknowledged, and finds the oldest.
-- KEYS: stream.
-- ARGV: the further arguments of `backlog`.
-- Returns the number of entries, how many of them are pending, the age of the oldest, whether the group exists, whether
-- the first number is an estimate, how many were handed back, the age of the oldest that no instance holds, how
-- many wait for an instance that knows their task, the age of the oldest that was never delivered, and the idle time of the
-- first that was handed back. Times are in ms. The next two values are for coalesce/read_wait.lua: the lane of the oldest
-- new entry if its limit is one at a time, and the id of the last entry that was delivered. The last two are the idle time of the
-- oldest pending entry, and {consumer, count} for each consumer that holds any.
--#include "../../../lua/time.lua"
--#include "../includes/lists.lua"
--#include "../limits/lane_list.lua"
--#include "backlog.lua"

local stream = KEYS[1]
local group, deletes, most_bytes, returned_to, unknown_prefix = ARGV[1], ARGV[2] == '1', tonumber(ARGV[3]), ARGV[4], ARGV[5]

local counts = backlog(stream, group, deletes, most_bytes, returned_to, unknown_prefix)
if not counts then return {0, 0} end
local now = server_millis()

-- The ms since an entry was added, from its id. Without an entry it returns false, since nil would cut the reply short.
local function age(entry)
  if not entry then return false end
  return math.max(now - string.match(entry[1], '^%d+'), 0)
end

-- The first XPENDING row, if any: id, consumer, idle ms and deliveries. The optional argument restricts it to one consumer.
local function first_pending(...)
  return counts.pending > 0 and redis.call('XPENDING', stream, group, '-', '+', 1, ...)[1]
end

local returned, new = first_pending(returned_to), redis.call('XRANGE', stream, '(' .. counts.delivered, '+', 'COUNT', 1)[1]
local waiting = returned or new
local admitted, lane = read_exclusive_permit(new and value_of(new[2], 'permit') or '')
local oldest_pending = first_pending()
return {counts.open, counts.pending, age(oldest_pending or waiting), counts.has_group, counts.is_estimate,
  counts.returned, age(waiting), counts.unhandled, age(new), returned and returned[3] or false,
  lane and admitted == new[1] and lane or false, counts.delivered,
  oldest_pending and oldest_pending[3] or false, counts.holders}

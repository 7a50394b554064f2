-- Counts a group's unfinished tasks in the legacy queue.
-- KEYS: stream, retries, the outbox of each.
-- ARGV: group, two idle times in ms.
-- Returns whether the stream has the group, the number of other groups, the numbers of waiting, pending and staged
-- tasks, and for each idle time the consumers that were active within it.
--#include "common.lua"

local stream, retries, stream_outbox, retries_outbox = unpack(KEYS, 1, 4)
local group_name, short_idle, long_idle = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3])

if redis.call('EXISTS', unpack(KEYS)) == 0 then return {0, 0, 0, 0, 0, {}, {}} end

local function count_waiting(group)
  local length, delivered = redis.call('XLEN', stream), group['last-delivered-id']
  if #redis.call('XRANGE', stream, '(' .. delivered, '+', 'COUNT', 1) == 0 then return 0 end
  local before, after = 0, 0
  if not scan(stream, '0-0', delivered, function() before = before + 1 end) then return length - before end
  if not scan(stream, delivered, '+', function() after = after + 1 end) then return after end
  -- The server does not know the lag before 7.0, or after a deletion. The result is then an upper bound.
  return math.max(after, math.min(group.lag or length, length - math.max(before, group.pending)))
end

-- A binary search by rank, because a runner's ACL does not include ZCARD.
local function count_retries()
  if redis.call('EXISTS', retries) == 0 then return 0 end
  local last = 0
  for power = 30, 0, -1 do
    local rank = last + math.floor(2 ^ power)
    if #redis.call('ZRANGE', retries, rank, rank) == 1 then last = rank end
  end
  return last + 1
end

local staged = (redis.call('HGET', stream_outbox, 'count') or 0) + (redis.call('HGET', retries_outbox, 'count') or 0)
if not is_stream(stream) then return {0, 0, count_retries(), 0, staged, {}, {}} end
local group, others = find_group(stream, group_name)
if not group then return {0, others, redis.call('XLEN', stream) + count_retries(), 0, staged, {}, {}} end
return {
  1, others, count_waiting(group) + count_retries(), group.pending, staged,
  active_consumers(stream, group_name, short_idle), active_consumers(stream, group_name, long_idle),
}

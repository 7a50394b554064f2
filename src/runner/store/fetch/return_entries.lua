-- Gives entries that a consumer still has to another consumer, with this idle time and these numbers of deliveries. The
-- other one can be the same consumer.
-- KEYS: stream.
-- ARGV: group, consumer, next consumer, idle time in ms, the channel that announces them, whether that time is longer than
-- that of other entries (1 or 0), (id, deliveries)...
-- Returns how many entries it has handled, and the ids of those that were deleted from the stream.
local stream = KEYS[1]
local group, consumer, next_consumer, idle, channel = unpack(ARGV, 1, 5)
local is_oldest = ARGV[6] == '1'

local deleted, count = {}, math.floor((#ARGV - 6) / 2)
if is_oldest then
  -- Redis 8.8 keeps pending entries in a list by time, and walks past all newer ones to place each of these.
  count = math.min(count, math.ceil(RETURN_BUDGET_STEPS / math.max(redis.call('XPENDING', stream, group)[1], 1)))
end
for i = 7, 5 + 2 * count, 2 do
  local id, deliveries = unpack(ARGV, i, i + 1)
  if redis.call('XPENDING', stream, group, id, id, 1, consumer)[1] then
    local given = redis.call('XCLAIM', stream, group, next_consumer, 0, id, 'IDLE', idle, 'RETRYCOUNT', deliveries, 'JUSTID')
    if #given == 0 then deleted[#deleted + 1] = id end
  end
end
-- If the user may not publish, the instances find the entries at their next poll.
redis.pcall('PUBLISH', channel, '')
return {count, deleted}

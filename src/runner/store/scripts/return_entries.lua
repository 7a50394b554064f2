-- Gives entries that a consumer still has to another consumer, with this idle time and these numbers of deliveries. The
-- other one can be the same consumer.
-- KEYS: stream.
-- ARGV: group, consumer, next consumer, idle time in ms, the channel that announces them, (id, deliveries)...
-- Returns the ids of those that were deleted from the stream.
local deleted = {}
for i = 6, #ARGV, 2 do
  local id = ARGV[i]
  if redis.call('XPENDING', KEYS[1], ARGV[1], id, id, 1, ARGV[2])[1] then
    local given = redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[3], 0, id, 'IDLE', ARGV[4], 'RETRYCOUNT', ARGV[i + 1], 'JUSTID')
    if #given == 0 then deleted[#deleted + 1] = id end
  end
end
-- If the user may not publish, the instances find the entries at their next poll.
redis.pcall('PUBLISH', ARGV[5], '')
return deleted

-- Takes back the first delivery of entries that a consumer has, until `count_delivery.lua` counts it.
-- KEYS: stream.
-- ARGV: group, consumer, ids...
local stream = KEYS[1]
local group, consumer = ARGV[1], ARGV[2]

for i = 3, #ARGV do
  local row = redis.call('XPENDING', stream, group, ARGV[i], ARGV[i], 1, consumer)[1]
  if row and row[4] == 1 then redis.call('XCLAIM', stream, group, consumer, 0, row[1], 'RETRYCOUNT', 0, 'JUSTID') end
end

-- Counts a delivery that `reclaim.lua` or `uncount_deliveries.lua` has left uncounted. A first one may be counted already.
-- KEYS: stream.
-- ARGV: group, consumer, the entry's id, the number of this delivery.
-- Returns 'held', 'lost' or 'deleted'.
local stream = KEYS[1]
local group, consumer, id, delivery = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])

local row = redis.call('XPENDING', stream, group, id, id, 1, consumer)[1]
if not row then return 'lost' end
local is_uncounted, is_counted_first = row[4] == delivery - 1, delivery == 1 and row[4] == 1
if not (is_uncounted or is_counted_first) then return 'lost' end
return redis.call('XCLAIM', stream, group, consumer, 0, id, 'RETRYCOUNT', delivery, 'JUSTID')[1] and 'held' or 'deleted'

-- Deletes a consumer, unless it has pending entries: Redis would forget those with it.
-- KEYS: stream.
-- ARGV: group, consumer.
-- Returns 1 if the consumer has pending entries, else 0.
-- Redis 6.2 refuses XGROUP when it is out of memory, unless the script has written before. This changes nothing.
redis.pcall('XACK', KEYS[1], ARGV[1], '0-0')
local left = redis.call('XPENDING', KEYS[1], ARGV[1], '-', '+', 1, ARGV[2])
if #left == 0 then redis.call('XGROUP', 'DELCONSUMER', KEYS[1], ARGV[1], ARGV[2]) end
return #left

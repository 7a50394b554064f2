-- Deletes a consumer, unless it has pending entries: Redis would forget those with it.
-- KEYS: stream.
-- ARGV: group, consumer.
-- Returns 1 if the consumer has pending entries, else 0.
local stream = KEYS[1]
local group, consumer = ARGV[1], ARGV[2]

-- Redis 6.2 refuses XGROUP when it is out of memory, unless the script has written before. This changes nothing.
redis.pcall('XACK', stream, group, '0-0')
local left = redis.call('XPENDING', stream, group, '-', '+', 1, consumer)
if #left == 0 then redis.call('XGROUP', 'DELCONSUMER', stream, group, consumer) end
return #left

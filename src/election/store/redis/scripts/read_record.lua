-- Reads the server's time, the lease and fields of the term key. A user without the right to TIME gets no time.
-- KEYS: lease, term. ARGV: whether to refuse a replica (1 or 0), then the fields.

local refused = ARGV[1] == '1' and check_write()
if refused then return refused end

local now = redis.pcall('TIME')
return {not now.err and text(now[1] * 1000000 + now[2]), redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1]),
  redis.call('HMGET', KEYS[2], unpack(ARGV, 2))}

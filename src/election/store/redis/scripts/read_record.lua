-- Reads the server's time, the lease and fields of the term key. A user without the right to TIME gets no time.
-- KEYS: lease, term.
-- ARGV: whether to refuse a replica (1 or 0), then the fields.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"

local lease, term_key = unpack(KEYS)
local refuses_replica, fields = ARGV[1] == '1', {unpack(ARGV, 2)}

local refused = refuses_replica and check_write(term_key)
if refused then return refused end

local now = redis.pcall('TIME')
return {not now.err and digits(now[1] * 1000000 + now[2]), redis.call('GET', lease), redis.call('PTTL', lease),
  redis.call('HMGET', term_key, unpack(fields))}

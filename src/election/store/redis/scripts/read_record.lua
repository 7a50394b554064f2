-- Reads the server's time, the lease and fields of the term key. A user without the right to TIME gets no time.
-- KEYS: lease, term. ARGV: whether to refuse a replica (1 or 0), then the fields.
--#include "prelude.lua"

local refuses_replica = ARGV[1] == '1'
local refused = refuses_replica and check_write()
if refused then return refused end

local now = redis.pcall('TIME')
return {not now.err and digits(now[1] * 1000000 + now[2]), redis.call('GET', lease), redis.call('PTTL', lease),
  redis.call('HMGET', term_key, unpack(ARGV, 2))}

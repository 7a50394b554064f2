-- Sets the lease's expiry again, if this id holds the lease with this token. Never creates a lease.
-- KEYS: lease, term.
-- ARGV: id, token, ttl (ms).
-- Returns 'renewed' or 'resign', and the time that was left (ms); 'vacant'; or what includes/held.lua returns.
--#include "includes/check_write.lua"
--#include "includes/held.lua"

local lease, term_key = unpack(KEYS)
local id, token, ttl = unpack(ARGV)

local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
if not holder then return {'vacant'} end
local term = redis.call('HMGET', term_key, 'token', 'resign', 'runs')
if holder ~= id or term[1] ~= token then return held(lease, term_key, holder) end

local left = redis.call('PTTL', lease)
redis.call('PEXPIRE', lease, ttl)
-- If the leader of a group with runs dies, its run has ended about now.
if term[3] then redis.call('HSET', term_key, 'renewed', redis.call('TIME')[1]) end
-- Somebody has asked this term's leader to step down.
return {term[2] == token and 'resign' or 'renewed', left}

-- Records a run, if the holder of this token still has the lease.
-- KEYS: lease, term.
-- ARGV: token, when the run was requested (µs).
--#include "includes/check_write.lua"
--#include "includes/held.lua"

local lease, term_key = unpack(KEYS)
local token, requested = unpack(ARGV)

local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
if not holder then return {'vacant'} end
local term = redis.call('HMGET', term_key, 'token', 'holder')
if term[1] ~= token or term[2] ~= holder then return held(lease, term_key, holder) end
redis.call('HSET', term_key, 'run', requested, 'run_by', holder)
return {'recorded'}

-- Sets a field of the term key, and another to the holder's id, if the term with this token still has the lease.
-- KEYS: lease, term.
-- ARGV: token, the field and its value, the field for the holder.
-- Returns 1, or 0 if that term has ended.
--#include "../../../election/store/redis/scripts/includes/check_write.lua"

local lease, term_key = unpack(KEYS)
local token, field, value, holder_field = unpack(ARGV)

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
local term_token, term_holder = unpack(redis.call('HMGET', term_key, 'token', 'holder'))
if not holder or term_token ~= token or term_holder ~= holder then return 0 end
redis.call('HSET', term_key, field, value, holder_field, holder)
return 1

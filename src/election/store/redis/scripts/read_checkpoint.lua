-- Reads the checkpoint, if this id holds the lease with this token. A server that lacks the term may have a stale one.
-- KEYS: lease, term.
-- ARGV: id, token.
-- Returns 'found' and the two fields of includes/checkpoint.lua, or 'ghost' if the term does not hold the lease.
--#include "includes/check_write.lua"
--#include "includes/holds_lease.lua"

local lease, term_key = unpack(KEYS)
local id, token = unpack(ARGV)

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end
if not holds_lease(lease, term_key, id, token) then return {'ghost'} end

return {'found', unpack(redis.call('HMGET', term_key, 'saved', 'checkpoint'))}

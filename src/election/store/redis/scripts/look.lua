-- Reads who holds the lease. Writes nothing, so it also works for a user without the right to write.
-- KEYS: lease, term.
-- Returns 'vacant', or what includes/held.lua returns.
--#include "includes/held.lua"
--#include "includes/unconfirmed.lua"

local lease, term_key = unpack(KEYS)

local holder = redis.call('GET', lease)
if not holder then return {'vacant'} end
-- It reads as a lease that is parked for a moment, so that the caller soon looks again.
if unconfirmed_token(term_key, holder) then return {'held', 'hold/', RESERVED_RETRY_MS, ''} end
return held(lease, term_key, holder)

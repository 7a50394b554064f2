-- Reads who holds the lease. Writes nothing, so it also works for a user without the right to write.
-- KEYS: lease, term.
--#include "prelude.lua"

local holder = redis.call('GET', lease)
if not holder then return {'vacant'} end
return held(holder)

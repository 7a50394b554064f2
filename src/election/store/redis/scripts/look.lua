-- Reads who holds the lease. Writes nothing, so it also works for a user without the right to write.
-- KEYS: lease, term.
-- Returns 'vacant'; 'lost' and the ms for which the lease is parked; or what includes/held.lua returns.
--#include "includes/held.lua"
--#include "includes/parked.lua"
--#include "includes/unconfirmed.lua"

local lease, term_key = unpack(KEYS)

local holder = redis.call('GET', lease)
if not holder then
  local parked_for = read_time_parked(term_key)
  return parked_for and {'lost', parked_for} or {'vacant'}
end
if unconfirmed_token(term_key, holder) then return held_briefly() end
return held(lease, term_key, holder)

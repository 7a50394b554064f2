--#include "held.lua"

-- Makes the floor the group's last token, which every version of this crate exceeds. No term may hold the lease.
local function skip_tokens(term_key, floor, last_holder)
  redis.call('HSET', term_key, 'token', floor)
  -- The last holder has not led with this token. All versions treat a parked holder as one without a term.
  if last_holder and not is_parked(last_holder) then redis.call('HSET', term_key, 'holder', parked_by(last_holder)) end
end

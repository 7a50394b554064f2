--#include "held.lua"

-- Returns the token of this holder's strict win, if that still waits for replicas. Readers must not take it for a leader.
local function unconfirmed_token(term_key, holder)
  -- A parked lease is no win, although the term key may still have the token of one that was withdrawn.
  if not holder or is_parked(holder) then return end

  local id, token, unconfirmed = unpack(redis.call('HMGET', term_key, 'holder', 'token', 'unconfirmed'))
  if id == holder and token == unconfirmed then return token end
end

--#include "held.lua"

-- In strict mode, a win counts only once enough replicas have acknowledged it. Returns the token of this holder's win if it
-- still waits for them, and otherwise nothing. `holder` is the lease's value, or false if the lease is free.
local function unconfirmed_token(term_key, holder)
  -- A parked lease only blocks others and is no win, although the term key may still have the token of a withdrawn one.
  if not holder or is_parked(holder) then return end

  local id, token, unconfirmed = unpack(redis.call('HMGET', term_key, 'holder', 'token', 'unconfirmed'))
  if id == holder and token == unconfirmed then return token end
end

-- The token of this holder's strict win, if that still waits for replicas. Readers must not take it for a leader.
local function unconfirmed_token(term_key, holder)
  local term = redis.call('HMGET', term_key, 'holder', 'token', 'unconfirmed')
  return term[1] == holder and term[2] == term[3] and term[2]
end

-- Whether strict mode has parked the lease with this value, so that it has no leader.
local function is_parked(holder)
  return string.sub(holder, 1, 5) == 'hold/'
end

-- The reply that somebody holds the lease, or that it is parked: 'held', the lease's value, its PTTL, and the token or
-- ''. A token is followed by the holder's replicas, longest ttl and ttl, and by any metadata in a list.
-- The term key belongs to an earlier holder if the present one is a Go instance, and says nothing about a leader if the
-- lease is parked.
local function held(lease, term_key, holder)
  local term = redis.call('HMGET', term_key, 'holder', 'token', 'replicas', 'longest', 'ttl', 'metadata', 'metadata_by')
  local left = redis.call('PTTL', lease)
  if term[1] ~= holder or is_parked(holder) then return {'held', holder, left, ''} end
  -- A leader without metadata leaves its predecessor's in place.
  return {'held', holder, left, term[2] or '', term[3], term[4], term[5], term[7] == holder and {term[6]} or nil}
end

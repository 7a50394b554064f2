-- Says who holds the lease.

-- Marks an id in the term key as one that has not led with the recorded token. A lease with such a value is
-- *parked*.
local function parked_by(id) return 'hold/' .. id end

-- Whether this value has that mark, so that it names no leader.
local function is_parked(id) return id:find('^hold/') end

-- Returns the reply that somebody holds the lease, or that it is parked: 'held', the lease's value, its PTTL, and the token
-- or ''. A token is followed by the holder's replicas, longest ttl and ttl, and by any metadata in a list.
-- `key` is the term key.
local function held(lease, key, holder)
  local id, token, replicas, longest, ttl, metadata, by =
    unpack(redis.call('HMGET', key, 'holder', 'token', 'replicas', 'longest', 'ttl', 'metadata', 'metadata_by'))
  local left = redis.call('PTTL', lease)

  -- There is no token if the lease is parked, or if its holder runs the Go implementation, which records no term.
  if id ~= holder or is_parked(holder) then return {'held', holder, left, ''} end

  -- A leader without metadata leaves its predecessor's in place, so only metadata written by the holder counts.
  return {'held', holder, left, token or '', replicas, longest, ttl, by == holder and {metadata} or nil}
end

-- Returns the lease's PTTL and any ttl of its holder, from a reply of `held`.
local function held_times(reply) return reply[3], tonumber(reply[7]) end

-- Returns the token or '', from a reply of `held`.
local function held_token(reply) return reply[4] end

-- Returns a reply that looks like a parked lease that is about to end, so that the caller soon tries again.
-- Its values are 'held', a holder that names no instance, the ms until the retry, and an empty token.
local function held_briefly() return {'held', 'hold/', RESERVED_RETRY_MS, ''} end

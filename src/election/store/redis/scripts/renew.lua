-- Sets the lease's expiry again, if this id holds the lease with this token. Never creates a lease.
-- KEYS: lease, term.
-- ARGV: id, token, ttl (ms); in strict mode also the longest ttl (ms) and the number of replicas. One further
-- argument must have no effect, since verify_checkpoint.lua needs it. The last is the claim of includes/claim.lua.
-- Returns 'renewed' or 'resign', the time that was left (ms), and what `describe_data_set` returns or else any `lost_at`,
-- which is 0 if a restore has yet to record it; 'vacant'; or what includes/held.lua returns.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/claim.lua"
--#include "includes/held.lua"
--#include "includes/quorum.lua"

local lease, term_key = unpack(KEYS)
local id, token, ttl, longest, replicas = unpack(ARGV, 1, #ARGV - 1)

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

-- Only the holder may renew, and only with the latest term's token.
local holder = redis.call('GET', lease)
if not holder then return {'vacant'} end
local latest, resign, runs, server, lost_at, unconfirmed, floor =
  unpack(redis.call('HMGET', term_key, 'token', 'resign', 'runs', 'server', 'lost_at', 'unconfirmed', 'floor'))
if holder ~= id or token ~= latest then return held(lease, term_key, holder) end

local data_set
if replicas then data_set, refused = check_replicas(term_key, tonumber(replicas), tonumber(longest)) end
if refused then return refused end

local left = redis.call('PTTL', lease)
-- The time is read first, so that the recorded end is never after the lease's.
local now = server_millis()
redis.call('PEXPIRE', lease, ttl)
redis.call('HSET', term_key, 'until', digits(now + ttl))
-- The leader can end the wait after a failover, unless somebody knows of a later term.
lost_at = is_other_server(ARGV[#ARGV], server) and 0 or tonumber(lost_at)
if (tonumber(floor) or 0) > tonumber(token) then lost_at = nil end

-- A failover can keep a strict win and lose its confirmation.
if unconfirmed then redis.call('HDEL', term_key, 'unconfirmed') end
-- If the leader of a group with runs dies, its run has ended about now.
if runs then redis.call('HSET', term_key, 'renewed', digits(math.floor(now / 1000))) end
-- `resign` is the token of a term whose leader is asked to step down.
return {resign == token and 'resign' or 'renewed', left, describe_data_set(data_set) or lost_at}

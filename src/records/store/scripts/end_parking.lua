-- Ends the wait for a lease that Redis may have lost, because an operator knows that no earlier leader is working.
-- The election's includes/loss.lua describes the fields. All others stay, such as the token and the checkpoint.
-- KEYS: lease, term.
-- ARGV: the server's id, unless it hides that.
-- Returns 1, or 0 if the lease is held or was not parked.
--#include "../../../lua/time.lua"
--#include "../../../election/store/redis/scripts/includes/check_write.lua"
--#include "../../../election/store/redis/scripts/includes/term_key.lua"

local lease, term_key = unpack(KEYS)
local server = ARGV[1]

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end
if redis.call('PTTL', lease) ~= -2 then return 0 end

local now = server_millis()
local last = read_fields(term_key, {'token', 'until', 'lost_at'})
local has_vanished = (tonumber(last['until']) or 0) > now
-- However long ago that was, it parks the lease for an instance whose ttl is long enough.
local may_lack_term = (tonumber(last.lost_at) or 0) > 0
if not has_vanished and not may_lack_term then return 0 end

local ends_at = has_vanished and digits(now) or last['until']
-- Nobody is to wait for a running job either.
if ends_at then redis.call('HSET', term_key, 'until', ends_at, 'waited', ends_at) end
-- Otherwise the next attempt would find a missing record or another server, and park the lease again.
redis.call('HSET', term_key, 'lost_at', '0')
redis.call('HDEL', term_key, 'created')
if server then redis.call('HSET', term_key, 'server', server) end

-- Without the permission to publish, the instances notice it with their next attempt. They would ignore the token 0.
redis.pcall('PUBLISH', lease .. ':wake', last.token or '1')
return 1

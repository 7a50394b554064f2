-- Does what renew.lua does in strict mode, and records the expiry, the data set and an extra replica.
-- KEYS: lease, term.
-- ARGV: id, token, ttl (ms), the number of replicas, and the data set that has acknowledged this term's renewals for
-- the longest ttl, or an empty string.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/held.lua"
--#include "includes/data_set.lua"
--#include "includes/count_replicas.lua"

local lease, term_key = unpack(KEYS)
local id, token, ttl, replicas, acknowledged = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4]), ARGV[5]

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

-- Only the holder may renew, and only with the latest term's token.
local holder = redis.call('GET', lease)
if not holder then return {'vacant'} end
local latest, resign, longest, runs = unpack(redis.call('HMGET', term_key, 'token', 'resign', 'longest', 'runs'))
if holder ~= id or token ~= latest then return held(lease, term_key, holder) end

local data_set, attached = read_data_set(replicas)
if type(data_set) == 'table' then return data_set end

local left = redis.call('PTTL', lease)
redis.call('PEXPIRE', lease, ttl)

if runs then redis.call('HSET', term_key, 'renewed', digits(math.floor(server_millis() / 1000))) end
redis.call('HSET', term_key, 'until', digits(server_millis() + ttl))
-- A failover can keep a win and lose its confirmation.
redis.call('HDEL', term_key, 'unconfirmed')
-- The lease has survived a restart, a failover or a full sync, so the new data set counts as known from now on.
if acknowledged == data_set and recorded_data_set(term_key) ~= data_set then record_data_set(term_key, data_set) end
data_set = count_replicas(term_key, data_set, attached, replicas, tonumber(longest) or tonumber(ttl))

-- `resign` is the token of a term whose leader is asked to step down.
if resign == token then return {'resign', left, data_set} end
return {'renewed', left, data_set}

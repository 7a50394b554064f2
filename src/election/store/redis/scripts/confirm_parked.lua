-- Records that enough replicas have acknowledged the lease that this instance has parked, and parks it for the
-- longest ttl from now on: until now, replicas could still acknowledge a lease in an earlier data set.
-- KEYS: lease, term.
-- ARGV: id, the data set that acknowledged it, the longest ttl (ms), the number of replicas.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/held.lua"
--#include "includes/data_set.lua"

local lease, term_key = unpack(KEYS)
local id, acknowledged, longest, replicas = ARGV[1], ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4])

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
if not holder then return {'vacant'} end
local data_set = read_data_set(replicas)
if type(data_set) == 'table' then return data_set end
if holder ~= parked_by(id) or data_set ~= acknowledged then return held(lease, term_key, holder) end

local recorded = redis.call('HMGET', term_key, 'longest')[1]
longest = math.max(longest, tonumber(recorded) or 0)
local expires_at = server_millis() + longest
redis.call('PEXPIRE', lease, digits(longest))
record_data_set(term_key, data_set)
redis.call('HSET', term_key, 'until', digits(expires_at))
return held(lease, term_key, holder)

-- Records that a quorum of replicas has acknowledged a write in a new data set, and parks the lease from now
-- on. Until now, they could still acknowledge a lease in an earlier data set.
-- KEYS: lease, term.
-- ARGV: that data set, the configured number of replicas.
-- Returns 'recorded', or 'ghost' if the data set has changed again or is recorded already.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/data_set.lua"

local lease, term_key = unpack(KEYS)
local acknowledged, replicas = ARGV[1], tonumber(ARGV[2])

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local data_set = read_data_set(replicas)
if type(data_set) == 'table' then return data_set end
if data_set ~= acknowledged or data_set == recorded_data_set(term_key) then return {'ghost'} end

redis.call('HSET', term_key, 'acknowledged', data_set, 'lost_at', digits(server_millis()))
return {'recorded'}

-- Sets the lease's expiry again, if this id holds the lease with this token. Never creates a lease.
-- KEYS: lease, term. ARGV: id, token, ttl (ms); in strict mode also the number of replicas, and the data set that has
-- acknowledged this term's renewals for the longest ttl, or an empty string.
--#include "prelude.lua"
--#include "data_set.lua"

local refused = check_write()
if refused then return refused end

local id, token, ttl, replicas, acknowledged = unpack(ARGV)
local holder = redis.call('GET', lease)
if not holder then return {'vacant'} end
local term = redis.call('HMGET', term_key, 'token', 'lineage', 'resign')
if holder ~= id or term[1] ~= token then return held(holder) end

local strict, data_set = replicas ~= nil, nil
if strict then
  data_set = read_data_set(replicas)
  if type(data_set) == 'table' then return data_set end
end
local left = redis.call('PTTL', lease)

redis.call('PEXPIRE', lease, ttl)
if strict then
  redis.call('HSET', term_key, 'until', digits(server_millis() + ttl))
  -- The lease has survived a restart or a failover, so the new data set counts as known from now on.
  if acknowledged == data_set and term[2] ~= data_set then redis.call('HSET', term_key, 'lineage', data_set) end
end
-- Somebody has asked this term's leader to step down.
return {term[3] == token and 'resign' or 'renewed', left, data_set}

-- Counts one replica fewer in strict mode, after a quorum of the present count has acknowledged that it is missing.
-- KEYS: lease, term.
-- ARGV: since when it is missing (ms), the configured number of replicas.
--#include "includes/check_write.lua"

local lease, term_key = unpack(KEYS)
local missing, configured = ARGV[1], tonumber(ARGV[2])

local refused = check_write(term_key)
if refused then return refused end

local term = redis.call('HMGET', term_key, 'counted', 'missing')
local counted = tonumber(term[1])
-- A late call must not forget a replica that has returned, or a second one.
if not counted or term[2] ~= missing then return {'ghost'} end

if counted - 1 > configured then
  redis.call('HSET', term_key, 'counted', counted - 1)
  redis.call('HDEL', term_key, 'missing')
else
  redis.call('HDEL', term_key, 'counted', 'missing')
end
return {'recorded'}

-- How strict mode counts replicas beyond the configured ones. store/strict.rs has the rule.
--#include "../../../../../lua/time.lua"

-- Raises the recorded count to the attached replicas, and records since when one is missing.
-- Returns the count, if one is recorded, and since when (ms) a replica is missing, if that is at least the
-- longest ttl ago.
local function count_replicas(term_key, attached, configured, longest)
  local term = redis.call('HMGET', term_key, 'counted', 'missing')
  local counted, missing = tonumber(term[1]), tonumber(term[2])
  if attached > math.max(configured, counted or 0) then
    counted = attached
    redis.call('HSET', term_key, 'counted', counted)
  end
  if not counted then return end

  local now = server_millis()
  if attached >= counted then
    redis.call('HDEL', term_key, 'missing')
  elseif not missing or missing > now then
    redis.call('HSET', term_key, 'missing', digits(now))
  elseif now - missing >= longest then
    return counted, missing
  end
  return counted
end

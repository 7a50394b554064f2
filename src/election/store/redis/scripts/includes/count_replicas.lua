-- How strict mode counts replicas beyond the configured ones. store/strict.rs has the rule.
--#include "../../../../../lua/time.lua"

-- Raises the recorded count to the attached replicas, and records since when one is missing.
-- Returns the data set for the script's reply. If a count is recorded, that is a list: the id, the count, and since
-- when (ms) a replica is missing, if that is at least the longest ttl ago.
local function count_replicas(term_key, data_set, attached, configured, longest)
  local term = redis.call('HMGET', term_key, 'counted', 'missing')
  local counted, missing = tonumber(term[1]), tonumber(term[2])
  if attached > math.max(configured, counted or 0) then
    counted = attached
    redis.call('HSET', term_key, 'counted', counted)
  end
  if not counted then return data_set end

  local now = server_millis()
  if attached >= counted then
    redis.call('HDEL', term_key, 'missing')
  elseif not missing or missing > now then
    redis.call('HSET', term_key, 'missing', digits(now))
  elseif now - missing >= longest then
    return {data_set, counted, missing}
  end
  return {data_set, counted}
end

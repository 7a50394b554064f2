-- Records that a term has ended. store/record.rs has the format.
--#include "../../../../../lua/time.lua"

local function record_end(term_key, token, since, reason)
  local now = server_micros()
  -- A term that has lasted a minute without failing ends a streak, or the next term would have to prove itself again.
  if now - since > 6e7 and reason ~= 'lead_ended' and reason ~= 'silent' then redis.call('HDEL', term_key, 'streak') end
  local count = tonumber(redis.call('HMGET', term_key, 'terms')[1])
  if not count then return end
  local field = 'term:' .. count % 50
  local id = (redis.call('HMGET', term_key, field)[1] or ''):match('^' .. token .. ' %d+ %- %S+ (.*)$')
  if not id then return end
  redis.call('HSET', term_key, field, table.concat({token, since, digits(now), reason, id}, ' '))
end

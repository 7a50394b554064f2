-- Records in the term key that a term has ended. store/record.rs has the format.
--#include "../../../../../lua/time.lua"
--#include "streak.lua"

local function record_end(key, token, since, reason)
  local now = server_micros()
  local count, streak = unpack(redis.call('HMGET', key, 'terms', 'streak'))
  -- A term that has outlasted the failed one by a minute ends a streak, or the next term would have to prove itself again.
  if streak and now - since > 6e7 + streak_lasted(streak) and reason ~= 'lead_ended' and reason ~= 'silent' then
    redis.call('HDEL', key, 'streak')
  end
  if not count then return end
  -- Such a term is healthy, however short it was. A job that works in rounds has no other success.
  if reason == 'stepped_down' then redis.call('HDEL', key, 'unstable', 'streak') end
  if reason == 'resigned' then redis.call('HDEL', key, 'unstable') end
  local field = 'term:' .. count % RING_SIZE
  local id = (redis.call('HMGET', key, field)[1] or ''):match('^' .. token .. ' %d+ %- %S+ (.*)$')
  if not id then return end
  redis.call('HSET', key, field, table.concat({token, since, digits(now), reason, id}, ' '))
end

-- Records in the term key that a term has ended. Times are in µs.
-- The fields `streak` and `unstable` are *streaks*: they count the terms in a row that failed, and that failed or were short.
--#include "../../../../../lua/time.lua"
--#include "streak.lua"
--#include "terms.lua"

-- Whether a released term ends the streak of failures: it has outlasted the last failed term by a minute, and has not failed.
-- Without this rule, the next term would have to prove itself again.
local function has_recovered(streak, lasted, reason)
  local MINUTE = 6e7
  -- These are the failures: the leader's job has failed, or has missed its heartbeat.
  if reason == 'lead_ended' or reason == 'silent' then return false end
  return lasted > streak_lasted(streak) + MINUTE
end

-- Records the end of the latest term in the history, and deletes the streaks that it ends.
-- `since` is when the term began, and `reason` is why it has ended. `expired_at` is false unless its lease is already gone.
local function record_end(term_key, token, since, reason, expired_at)
  local now = math.min(server_micros(), expired_at or math.huge)
  local newest, streak = unpack(redis.call('HMGET', term_key, 'terms', 'streak'))
  if streak and has_recovered(streak, now - since, reason) then redis.call('HDEL', term_key, 'streak') end
  -- Shards have no history.
  if not newest then return end

  -- A term that ends on purpose is healthy, however short it was. A job that works in rounds has no other success.
  if reason == 'stepped_down' then redis.call('HDEL', term_key, 'unstable', 'streak') end
  -- This leader was asked to resign, which does not show that its job works. So the streak of failures stays.
  if reason == 'resigned' then redis.call('HDEL', term_key, 'unstable') end
  close_term(term_key, newest, token, since, now, reason)
end

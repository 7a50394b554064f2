-- Redis can lose a lease while its holder still leads: in a restart, a failover, a flush or an eviction. So nobody wins while an
-- earlier lease may still be valid. The lease is *parked* meanwhile, and only its holder may put it back.
--
-- These fields of the term key say for how long. Times are in ms.
--   until     when the latest lease ends, or 0 after its release
--   server    the id of the server on which that was recorded
--   won_on    the id of the server on which the last term was won. No earlier term may offer it progress.
--   lost_at   the latest time at which the term key may itself have lost a term. A win deletes it. So does a leader whose
--             deadline has never lapsed, since no other lease can then be valid.
--   last_loss when a leader last put its term back, or confirmed it after a loss. It parks nothing.
--   taken_back
--             the token of a term whose job has taken the lease back after its deadline
--   waited    the value of `until` after which that job has had its time to do so
--#include "../../../../../lua/time.lua"
--#include "new_server.lua"
--#include "server_info.lua"

-- Records when the caller's new lease ends, and on which server, whose id it returns. `note_loss` has already updated a
-- recorded server.
local function record_lease(term_key, caller, now)
  redis.call('HSET', term_key, 'until', digits(now + caller.ttl))
  return redis.call('HMGET', term_key, 'server')[1] or record_server(term_key)
end

-- Whether the server may have deleted a key without an expiry on its own, or with all the others. It does not
-- say when.
local function has_dropped_keys()
  if count_calls('flushall', 'flushdb', 'swapdb') > 0 then return true end
  return read_info('stats'):find('\nevicted_keys:[1-9]') and read_info('memory'):find('\nmaxmemory_policy:allkeys')
end

-- Checks whether the term key may have lost a term, and records each new sign of that.
local function note_loss(term_key, caller)
  local token, floor, server, recorded, ttl =
    unpack(redis.call('HMGET', term_key, 'token', 'floor', 'server', 'lost_at', 'ttl'))
  local may_lack_term = token or not caller.is_ephemeral
  -- A missing record may be that of a new group, or have been lost like one from another server.
  local is_missing = may_lack_term and not (token or server or recorded)
  local now = server_millis()
  local noted = note_new_server(term_key, is_missing and 'none' or server, recorded, now)
  local lost_at = is_missing and has_dropped_keys() and now or noted

  local has_seen_later_term = may_lack_term and caller.floor <= HIGHEST_FLOOR
    and caller.floor > math.max(tonumber(token) or 0, tonumber(floor) or 0)
  if has_seen_later_term then
    redis.call('HSET', term_key, 'floor', digits(caller.floor))
    record_server(term_key)
    lost_at = now
  end
  if not lost_at then return end

  -- Instances with a shorter ttl have to wait as long as this one.
  if (is_missing or has_seen_later_term) and caller.known_ttl > (tonumber(ttl) or 0) then
    redis.call('HSET', term_key, 'ttl', digits(caller.known_ttl))
  end
  -- It is in the future if the clock was set back.
  lost_at = math.min(lost_at, now)
  if lost_at ~= noted then redis.call('HSET', term_key, 'lost_at', digits(lost_at)) end
end

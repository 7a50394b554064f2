-- Redis can lose a lease while its holder still leads: in a restart, a failover, a flush or an eviction. So nobody wins while an
-- earlier lease may still be valid. The lease is *parked* meanwhile, and only its holder may put it back.
--
-- These fields of the term key say for how long. Times are in ms.
--   until     when the latest lease ends, or 0 after its release
--   server    the id of the server on which that was recorded
--   won_on    the id of the server on which the last term was won. No earlier term may offer it progress.
--   lost_at   the latest time at which the term key may itself have lost a term. A win deletes it. So does a leader whose
--             deadline has never lapsed, since no other lease can then be valid.
--   created   `TIME LOSSES`: when the record was found missing, and the losses by which `lost_at` was set earlier than that.
--             It matters for one ttl.
--   last_loss when a leader last put its term back, or confirmed it after a loss. It parks nothing.
--   taken_back
--             the token of a term whose job has taken the lease back after its deadline
--   waited    the value of `until` after which that job has had its time to do so
--#include "../../../../../lua/time.lua"
--#include "claim.lua"

-- Records each new sign that the term key may have lost a term. `last` has its fields, and `caller` what is known about them.
-- Returns the script's reply if that needs the ages which the claim lacks. It has then written nothing.
local function record_loss(term_key, caller, last)
  local now, id = server_millis(), claimed_id(caller.claim)
  local losses, id_age, keys_age = claimed_past(caller.claim)
  local created_at, created_with = (last.created or ''):match('^(%d+) (%S*)$')
  local is_recent = created_at and now < created_at + math.max(caller.known_ttl, last.ttl)
  local was_misdated = is_recent and created_with ~= losses

  local lost_at = tonumber(last.lost_at)
  if last.lacks_seen_term then
    lost_at = now
    redis.call('HSET', term_key, 'floor', digits(caller.floor))
  elseif not id_age and (last.is_missing or last.has_moved or was_misdated) then
    return {'undated'}
  elseif last.is_missing then
    lost_at = now - keys_age
    redis.call('HSET', term_key, 'created', digits(now) .. ' ' .. losses)
  elseif last.has_moved then
    lost_at = math.max(lost_at or 0, now - id_age)
  end
  if was_misdated then lost_at = math.max(lost_at or 0, tonumber(created_at)) end
  if was_misdated or last.created and not is_recent then redis.call('HDEL', term_key, 'created') end
  if not lost_at then return end

  local lacks_term = last.is_missing or last.lacks_seen_term
  -- Instances with a shorter ttl have to wait as long as this one.
  if lacks_term and caller.known_ttl > last.ttl then redis.call('HSET', term_key, 'ttl', digits(caller.known_ttl)) end
  -- Without the id, a return to this state after a restart would go unnoticed.
  if id and (lacks_term or last.has_moved) then redis.call('HSET', term_key, 'server', id) end
  -- It is in the future if the clock was set back.
  lost_at = digits(math.min(lost_at, now))
  if lost_at ~= last.lost_at then redis.call('HSET', term_key, 'lost_at', lost_at) end
end

-- Checks whether the term key may have lost a term, and returns what `record_loss` does.
local function note_loss(term_key, caller)
  local token, floor, server, lost_at, created, ttl =
    unpack(redis.call('HMGET', term_key, 'token', 'floor', 'server', 'lost_at', 'created', 'ttl'))
  local may_lack_term = token or not caller.is_ephemeral
  -- A missing record may be that of a new group, or have been lost.
  local is_missing = may_lack_term and not (token or server or lost_at)
  local has_moved = is_other_server(caller.claim, server)
  local lacks_seen_term = may_lack_term and caller.floor <= HIGHEST_FLOOR
    and caller.floor > math.max(tonumber(token) or 0, tonumber(floor) or 0)
  if not (is_missing or has_moved or lacks_seen_term or lost_at or created) then return end

  return record_loss(term_key, caller, {
    is_missing = is_missing,
    has_moved = has_moved,
    lacks_seen_term = lacks_seen_term,
    lost_at = lost_at,
    created = created,
    ttl = tonumber(ttl) or 0
  })
end

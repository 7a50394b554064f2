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

-- Records a term key that is missing, which may be that of a new group or have been lost. Returns what `note_loss` does.
local function record_missing(term_key, caller, ttl, may_win)
  local losses, _, keys_age = claimed_past(caller.claim)
  if not keys_age then return {'undated'} end
  if may_win and keys_age >= ttl then
    -- The win writes `created` along with its term, which keeps thousands of new shards cheap.
    caller.new_group_losses = losses
    return
  end

  local now, id = server_millis(), claimed_id(caller.claim)
  redis.call('HSET', term_key, 'lost_at', digits(now - keys_age), 'created', digits(now) .. ' ' .. losses, 'ttl', digits(ttl))
  if id then redis.call('HSET', term_key, 'server', id) end
end

-- Checks whether the term key may have lost a term, and records each new sign of that. Returns the script's reply if that needs
-- the ages which the caller's claim lacks. It has then written nothing. `may_win` says that an attempt has found the lease free.
local function note_loss(term_key, caller, may_win)
  local token, floor, server, recorded, created, ttl =
    unpack(redis.call('HMGET', term_key, 'token', 'floor', 'server', 'lost_at', 'created', 'ttl'))
  -- Instances with a shorter ttl have to wait as long as this one.
  ttl = math.max(caller.known_ttl, tonumber(ttl) or 0)
  local may_lack_term = token or not caller.is_ephemeral
  local lacks_seen_term = may_lack_term and caller.floor <= HIGHEST_FLOOR
    and caller.floor > math.max(tonumber(token) or 0, tonumber(floor) or 0)
  local is_missing = may_lack_term and not (token or server or recorded or lacks_seen_term)
  if is_missing then return record_missing(term_key, caller, ttl, may_win) end

  local has_moved = is_other_server(caller.claim, server)
  if not (has_moved or lacks_seen_term or recorded or created) then return end

  local now, id = server_millis(), claimed_id(caller.claim)
  local losses, id_age = claimed_past(caller.claim)
  local created_at, created_with = (created or ''):match('^(%d+) (%S*)$')
  local is_recent = created_at and now < created_at + ttl
  local was_misdated = is_recent and created_with ~= losses

  local lost_at = tonumber(recorded)
  if lacks_seen_term then
    lost_at = now
    redis.call('HSET', term_key, 'floor', digits(caller.floor), 'ttl', digits(ttl))
  elseif not id_age and (has_moved or was_misdated) then
    return {'undated'}
  elseif has_moved then
    lost_at = math.max(lost_at or 0, now - id_age)
  end
  if was_misdated then lost_at = math.max(lost_at or 0, tonumber(created_at)) end
  if was_misdated or created and not is_recent then redis.call('HDEL', term_key, 'created') end
  if not lost_at then return end

  -- Without the id, a return to this state after a restart would go unnoticed.
  if id and (lacks_seen_term or has_moved) then redis.call('HSET', term_key, 'server', id) end
  -- It is in the future if the clock was set back.
  lost_at = digits(math.min(lost_at, now))
  if lost_at ~= recorded then redis.call('HSET', term_key, 'lost_at', lost_at) end
end

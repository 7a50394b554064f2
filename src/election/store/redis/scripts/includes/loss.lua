-- Redis can lose a lease while its holder still leads: in a restart, a failover, a flush or an eviction. So nobody wins while an
-- earlier lease may still be valid. The lease is *parked* meanwhile, and only its holder may put it back.
--
-- These fields of the term key say for how long. Times are in ms.
--   until     when the latest lease ends, or 0 after its release
--   server    the id of the server on which that was recorded
--   lost_at   the latest time at which the term key may itself have lost a term
--#include "../../../../../lua/time.lua"
--#include "new_server.lua"

-- Records when the caller's new lease ends, and on which server.
local function record_lease(term_key, caller, now)
  redis.call('HSET', term_key, 'until', digits(now + caller.ttl))
  record_server(term_key)
end

-- Checks whether the term key may have lost a term, and records each new sign of that. Returns `lost_at`, or nil.
local function note_loss(term_key, caller)
  local token, floor, server, recorded = unpack(redis.call('HMGET', term_key, 'token', 'floor', 'server', 'lost_at'))
  local now = server_millis()
  local noted = note_new_server(term_key, server, recorded, now)
  local lost_at = noted

  local is_new_group = caller.is_ephemeral and not token
  local has_seen_later_term = caller.floor > math.max(tonumber(token) or 0, tonumber(floor) or 0)
  if has_seen_later_term and not is_new_group and caller.floor <= HIGHEST_FLOOR then
    redis.call('HSET', term_key, 'floor', digits(caller.floor))
    record_server(term_key)
    lost_at = now
  end

  if not lost_at then return nil end
  -- It is in the future if the clock was set back.
  lost_at = math.min(lost_at, now)
  if lost_at ~= noted then redis.call('HSET', term_key, 'lost_at', digits(lost_at)) end
  return lost_at
end

-- Returns for how many more ms an earlier lease may be valid. Zero or less means that none is.
-- `last` has the term key's fields, and `lost_at` comes from `note_loss`.
local function time_parked(term_key, caller, last, lost_at, now)
  local longest_ttl = math.max(tonumber(caller.ttl), tonumber(last.ttl) or 0)
  local ends_at = tonumber(last['until']) or 0
  -- Only the holder itself knows that it no longer leads.
  if last.holder == caller.id then ends_at = 0 end

  -- No lease lasts longer, so the clock was set back.
  if ends_at > now + longest_ttl then
    ends_at = now + longest_ttl
    redis.call('HSET', term_key, 'until', digits(ends_at))
  end

  if lost_at then ends_at = math.max(ends_at, lost_at + longest_ttl) end
  return ends_at - now
end

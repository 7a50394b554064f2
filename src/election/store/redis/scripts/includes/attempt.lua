-- An attempt to win the *lease*: a key that expires, and whose value is the id of its *holder*, the leader. Each win begins a
-- *term*, which the hash `term_key` records. `caller` is the instance that makes the attempt; follow.lua lists its fields.
-- A *standby* is an instance that waits to lead.
--#include "follow.lua"
--#include "held.lua"
--#include "loss.lua"
--#include "new_term.lua"
--#include "reserve.lua"
--#include "standbys.lua"

-- Deletes the caller's own lease, which is left if the reply to an earlier win was lost.
--
-- On a free lease this changes nothing, but still checks the permissions to renew and release. A user without them must not
-- win: it would lead for one ttl again and again, and keep the lease from other instances. DEL comes before PEXPIRE, so that
-- a refused attempt cannot extend the old lease.
local function drop_own_lease(lease, ttl)
  redis.call('PTTL', lease)
  redis.call('DEL', lease)
  redis.call('PEXPIRE', lease, ttl)
end

-- Tries to win the lease, and returns the script's reply. `holder` is the lease's value, or false if it is free.
-- It must come from a GET in the same script, since the check below is all that guards the DEL and the SET.
-- `lost_at` comes from `note_loss`.
local function acquire(lease, term_key, caller, holder, lost_at)
  if holder and holder ~= caller.id then return stand_by(lease, term_key, caller, holder) end

  -- From here on, the lease is free or the caller's own. `shorten` caps an expiry that is longer than the ttl, as after the
  -- clock was set back. That way the old lease ends in time even if this attempt is refused.
  if holder then shorten(lease, term_key, holder) end

  -- The refusal is 'ghost' if this attempt is a late or repeated one, or an error if no valid fencing token can be made.
  local term, refusal = plan_term(term_key, caller)
  if refusal then return refusal end

  local parked_for = time_parked(term_key, caller, term.last, lost_at, term.now_ms)
  if parked_for > 0 then
    -- A failure to record the standby must not stop the election.
    pcall(record_standby, term_key, caller, parked_for)
    return {'lost', math.floor(parked_for)}
  end

  -- If a standby with a better rank should get the free lease, the reply makes the caller try again soon.
  if not holder and give_way(lease, term_key, caller, term.last, term.now_ms) then return held_briefly() end

  drop_own_lease(lease, caller.ttl)
  -- The term is written first, so that a missing permission never leaves a lease without a term.
  write_term(term_key, caller, term)
  local has_won = redis.call('SET', lease, caller.id, 'NX', 'PX', caller.ttl)
  -- Only a server that does not run scripts atomically can refuse that.
  if not has_won then return redis.error_reply('ERR another client took the lease during the script') end

  -- This comes last, so that a user who may not set the lease cannot park it.
  record_lease(term_key, caller, term.now_ms)
  if lost_at then redis.call('HDEL', term_key, 'lost_at') end
  return {'won', term.token, term.since}
end

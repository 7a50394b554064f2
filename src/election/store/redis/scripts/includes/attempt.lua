-- An attempt to win the *lease*: a key that expires, and whose value is the id of its *holder*, the leader. Each win begins a
-- *term*, which the hash `term_key` records. `caller` is the instance that makes the attempt; follow.lua lists its fields.
-- A *standby* is an instance that waits to lead.
--#include "claim.lua"
--#include "follow.lua"
--#include "held.lua"
--#include "new_term.lua"
--#include "parked.lua"
--#include "quorum.lua"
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

-- Records the data set of a strict win: the replication id in `lineage`, and the rest in `syncs`.
local function record_strict_win(term_key, caller, token, data_set_id)
  local id, syncs = data_set_id:match('(%w+)(.*)')
  redis.call('HSET', term_key, 'lineage', id, 'syncs', syncs)
  redis.call('HDEL', term_key, 'acknowledged')
  -- Readers ignore the win until enough replicas have acknowledged it, and this field is deleted.
  if caller.replicas > 0 then redis.call('HSET', term_key, 'unconfirmed', token) end
end

-- Parks an expired lease for a moment if the caller comes out of an outage. Its holder may have been cut off too, and its
-- job may still run. This is decided once for each expiry, and a release ends the wait.
local function wait_for_running_job(term_key, caller, last, now)
  local expired_at = tonumber(last['until']) or 0
  if expired_at == 0 or expired_at > now or last.holder == caller.id or last.waited == last['until'] then return end

  -- A late attempt has hung in an outage without failing.
  local is_late = caller.late_after and now > expired_at + caller.late_after
  if caller.after_outage or is_late then
    last['until'] = digits(now + math.min(math.floor((tonumber(last.ttl) or 0) / 4), LONGEST_TAKE_BACK_MS))
  end
  last.waited = last['until']
  redis.call('HSET', term_key, 'until', last['until'], 'waited', last.waited)
end

-- Returns the script's reply if the lease is parked, and otherwise nothing. `data_set` comes from
-- `check_replicas`.
local function wait_if_parked(term_key, caller, term, data_set)
  local last, now = term.last, term.now_ms
  -- Only the holder itself knows that it no longer leads.
  local ends_at = last.holder ~= caller.id and tonumber(last['until']) or 0
  local parked_for, longest_ttl = time_parked(last, ends_at, caller.known_ttl, now)
  -- No lease lasts longer, so the clock was set back.
  if ends_at > now + longest_ttl then redis.call('HSET', term_key, 'until', digits(now + longest_ttl)) end

  -- The wait in a new data set begins only once a quorum has acknowledged this write.
  if data_set and data_set.is_new then
    parked_for = longest_ttl
    redis.call('HSET', term_key, 'replicas', caller.replicas, 'longest', digits(longest_ttl))
  end
  if parked_for <= 0 then return end

  -- A failure to record the standby must not stop the election.
  pcall(record_standby, term_key, caller, parked_for)
  return {'lost', parked_for, describe_data_set(data_set)}
end

-- Records when the new lease ends and on which server, and ends the parking. loss.lua describes the fields. Returns whether
-- the win is a new group's, which also rests on the losses that the caller has claimed.
local function record_lease(term_key, caller, term)
  local last, server = term.last, claimed_id(caller.claim)
  local ends_at = digits(term.now_ms + caller.ttl)
  local fields = server and {'until', ends_at, 'server', server, 'won_on', server} or {'until', ends_at}
  if caller.new_group_losses then
    table.insert(fields, 'created')
    -- `since` is the same time in µs, and is text already.
    table.insert(fields, term.since:sub(1, -4) .. ' ' .. caller.new_group_losses)
  end
  redis.call('HSET', term_key, unpack(fields))

  if last.lost_at or last.taken_back or last.waited then redis.call('HDEL', term_key, 'lost_at', 'taken_back', 'waited') end
  return caller.new_group_losses or last.created
end

-- Tries to win the lease, and returns the script's reply. `holder` is the lease's value, or false if it is free.
-- It must come from a GET in the same script, since the check below is all that guards the DEL and the SET.
local function acquire(lease, term_key, caller, holder)
  if holder and holder ~= caller.id then return stand_by(lease, term_key, caller, holder) end

  -- From here on, the lease is free or the caller's own. `shorten` caps an expiry that is longer than the ttl, as after the
  -- clock was set back. That way the old lease ends in time even if this attempt is refused.
  if holder then shorten(lease, term_key, holder) end

  -- The refusal is 'ghost' if this attempt is a late or repeated one, or an error if no valid fencing token can be made.
  local term, refusal = plan_term(term_key, caller)
  if refusal then return refusal end

  local data_set
  if caller.replicas then data_set, refusal = check_replicas(term_key, caller.replicas, caller.longest) end
  if refusal then return refusal end
  wait_for_running_job(term_key, caller, term.last, term.now_ms)
  refusal = wait_if_parked(term_key, caller, term, data_set)
  if refusal then return refusal end

  -- The lease may only look expired, on a server that has gone back to a snapshot behind a proxy. Withdrawing that win would
  -- still cost the real leader its term and its checkpoint.
  local has_expired = not holder and (tonumber(term.last['until']) or 0) > 0
  if has_expired and not is_fresh(caller.claim) then return {'undated'} end

  -- If a standby with a better rank should get the free lease, the reply makes the caller try again soon.
  if not holder and give_way(lease, term_key, caller, term.last, term.now_ms) then return held_briefly() end

  drop_own_lease(lease, caller.ttl)
  -- The term is written first, so that a missing permission never leaves a lease without a term.
  write_term(term_key, caller, term)
  if data_set then record_strict_win(term_key, caller, term.token, data_set.id) end
  local has_won = redis.call('SET', lease, caller.id, 'NX', 'PX', caller.ttl)
  -- Only a server that does not run scripts atomically can refuse that.
  if not has_won then return redis.error_reply('ERR another client took the lease during the script') end

  -- This comes last, so that a user who may not set the lease cannot park it.
  local is_new_group = record_lease(term_key, caller, term)
  return {is_new_group and 'won_new' or 'won', term.token, term.since, describe_data_set(data_set, true)}
end

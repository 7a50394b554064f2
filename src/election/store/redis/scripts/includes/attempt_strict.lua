-- An attempt in strict mode. It has the steps of attempt.lua, but parks the lease while another instance may still lead.
-- Start at `acquire_strict`, at the end of this file. follow.lua describes a caller, and new_term.lua a planned term.
--
-- The lease's value is its *holder*. A *parked* lease has a placeholder as its value, so nobody leads or wins until it expires.
-- The server's *data set* has an id that changes when writes may have been lost, as in a restart or a failover. It is *known*
-- if the term key records that id. `longest` is the longest ttl in the group (ms), which no earlier lease can outlast.
--#include "../../../../../lua/time.lua"
--#include "attempt.lua"
--#include "count_replicas.lua"
--#include "data_set.lua"
--#include "follow.lua"
--#include "held.lua"
--#include "new_term.lua"
--#include "reserve.lua"
--#include "standbys.lua"

-- Writes the planned term, with the fields of strict mode.
local function write_strict_term(term_key, caller, term)
  write_leader(term_key, caller, term)

  local expiry = digits(term.now_ms + caller.ttl)
  redis.call('HSET', term_key, 'until', expiry, 'replicas', caller.replicas, 'longest', digits(caller.longest))
  -- Readers ignore the win until enough replicas have acknowledged it, and this field is deleted.
  if caller.replicas > 0 then redis.call('HSET', term_key, 'unconfirmed', term.token) end

  write_metadata(term_key, caller)
end

-- Returns for how many ms the lease must be parked before an instance can win it. Zero or less means not at all.
-- `holder` is false if the lease is free. `term.last` has the term key's fields, where `until` is the last lease's expiry.
local function time_to_park(lease, caller, holder, term, is_known_data_set, longest)
  -- Too few replicas acknowledged the parked lease in time. It is written again for the rest of its time.
  if holder == parked_by(caller.id) then
    local left = redis.call('PTTL', lease)
    -- A lease without an expiry, or in its last ms, starts the full wait again.
    if left < 1 then return longest end
    return left
  end

  -- This data set may lack a lease that was won in another one, also if it has an old lease of this instance.
  if not is_known_data_set then return longest end

  -- If the lease vanished before its expiry, its holder may still lead. Only the holder itself knows that it does not.
  if not holder and term.last.holder ~= caller.id then
    local expiry = tonumber(term.last['until']) or 0
    return math.min(expiry - term.now_ms, longest)
  end
  return 0
end

-- Parks the lease, which is free or the caller's own, for `duration` ms. The caller becomes a standby.
local function park(lease, term_key, caller, now_ms, duration, longest)
  local parked_id = parked_by(caller.id)
  drop_own_lease(lease, caller.ttl)
  redis.call('HSET', term_key, 'holder', parked_id, 'attempt', caller.attempt, 'until', digits(now_ms + duration),
    'replicas', caller.replicas, 'longest', digits(longest))
  redis.call('SET', lease, parked_id, 'PX', digits(duration))

  -- confirm_parked.lua can extend the parked lease to `longest`, so the standby's entry allows for that much time.
  -- A failure to record the standby must not stop the election.
  pcall(record_standby, term_key, caller, longest)
end

-- Parks the lease if another instance may still lead. Returns the script's reply, or nil and the data set if the caller may win.
local function park_if_unsafe(lease, term_key, caller, holder, term)
  local data_set_id, attached = read_data_set(caller.replicas)
  local is_error = type(data_set_id) == 'table'
  if is_error then return data_set_id end

  -- If the caller has parked the lease in a known data set, it only has to wait.
  local parked_id = parked_by(caller.id)
  local is_known = recorded_data_set(term_key) == data_set_id
  if holder == parked_id and is_known then return stand_by(lease, term_key, caller, holder) end

  -- The last holder may have known of a longer ttl than this instance does.
  local longest = math.max(caller.longest, tonumber(term.last.longest) or 0)
  -- Records any replicas beyond the configured number. Returns the id for the reply, with their count if one is recorded.
  local data_set = count_replicas(term_key, data_set_id, attached, caller.replicas, longest)
  local duration = time_to_park(lease, caller, holder, term, is_known, longest)
  if duration <= 0 then return nil, data_set end

  park(lease, term_key, caller, term.now_ms, duration, longest)
  if is_known then return {'parked', parked_id, duration} end
  -- The caller has to confirm a new data set, with confirm_parked.lua.
  return {'parked', parked_id, duration, data_set}
end

-- Tries to win the lease, and returns the script's reply. `holder` is the lease's value, or false if it is free.
local function acquire_strict(lease, term_key, caller, holder)
  local is_own = holder == caller.id or holder == parked_by(caller.id)
  if holder and not is_own then return stand_by(lease, term_key, caller, holder) end

  -- From here on, the lease is free or the caller's own. `shorten` caps an expiry that is too long, as after the clock was
  -- set back. That way the old lease ends in time even if this attempt does not replace it.
  if holder then shorten(lease, term_key, holder) end

  -- The refusal is 'ghost' if this attempt is a late or repeated one, or an error if no valid fencing token can be made.
  local term, refusal = plan_term(term_key, caller)
  if refusal then return refusal end
  local reply, data_set = park_if_unsafe(lease, term_key, caller, holder, term)
  if reply then return reply end

  -- If a standby with a better rank should get the free lease, the reply makes the caller try again soon.
  if not holder and give_way(lease, term_key, caller, term.last, term.now_ms) then return held_briefly() end

  drop_own_lease(lease, caller.ttl)
  -- The term is written first, so that a missing permission never leaves a lease without a term.
  write_strict_term(term_key, caller, term)
  local has_won = redis.call('SET', lease, caller.id, 'NX', 'PX', caller.ttl)
  if has_won then return {'won', term.token, term.since, data_set} end

  -- Only a server that does not run scripts atomically gets here.
  return redis.error_reply('ERR another client took the lease during the script')
end

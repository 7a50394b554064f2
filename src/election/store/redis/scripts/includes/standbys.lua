-- Records *standbys*, the instances that wait to lead. Each has an expiring entry in one of a fixed number of *slots* in the
-- hash `term_key`. `caller` is the instance that runs the script; follow.lua lists its fields. Times are in ms.
--#include "../../../../../lua/time.lua"
--#include "rank.lua"
--#include "ranking.lua"
--#include "slots.lua"

-- Returns the slot for the caller's entry, if there is one, and true if it was the caller's already. Clears expired slots.
-- `entries` has each slot's value. `has_ranks` says whether the group uses ranks, which prefer some standbys to others.
local function choose_slot(term_key, caller, entries, has_ranks, now)
  local own, empty = find_slot(entries, caller.id)
  local is_ranked = has_ranks or caller.rank ~= DEFAULT_RANK
  -- Among equals, expired entries do no harm until a slot is needed. With ranks they must go now, or the group
  -- would wait for them after an outage.
  if own and not is_ranked then return own, true end

  -- Just after an outage, an expired entry may belong to a better standby that is about to reconnect.
  local keeps_expired = is_ranked and caller.after_outage
  local cleared = drop_expired(entries, now, keeps_expired)
  clear_slots(term_key, cleared)
  if own then return own, true end

  local free = empty or cleared[1]
  if free or not is_ranked then return free end

  -- All slots are taken, so the caller can only replace a standby that ranks lower.
  -- `ranked` sorts the best first. It returns nothing while ranks are ignored, and then nobody is replaced.
  local standbys = ranked(term_key, now, keeps_expired) or {}
  local worst = standbys[STANDBY_SLOTS]
  if worst and worst.rank < caller.rank then return worst.slot end
end

-- Whether a leader's request for a standby to take over still counts. The request starts with its time in µs. The leader
-- repeats it while its job cannot connect to Redis, so an old one is left from a problem that has ended.
local function is_recent_request(request, now)
  local asked_us = request:match('^%d+') or 0
  return math.abs(now - asked_us / 1000) <= OLDEST_VOLUNTEER_MS
end

-- Records the caller as a standby, if there is a slot for it. `left` is the lease's PTTL.
-- Returns any recent request for a standby to take over, which a leader leaves when its job cannot connect to Redis.
local function record_standby(term_key, caller, left)
  -- The election of a shard records no standbys.
  if caller.kind == 'shards' then return end
  local now = server_millis()
  local entries, has_ranks, request = read_slots(term_key)
  if request and not is_recent_request(request, now) then request = nil end

  local slot, was_own = choose_slot(term_key, caller, entries, has_ranks, now)
  if not slot then return request end

  -- A leader that runs the Go implementation records no name for the group, and the dashboard needs it.
  if not was_own then
    local name = redis.call('HMGET', term_key, 'name')[1]
    if not name then redis.call('HSET', term_key, 'name', caller.name, 'kind', caller.kind) end
  end

  -- The entry lasts until the caller's next attempt, and one ttl more. A negative PTTL means that the lease has no expiry.
  if left < 0 then left = LONGEST_LEASE_MS end
  local lifetime = math.min(caller.wait, left) + caller.ttl
  write_slot(term_key, slot, caller, now, lifetime)
  return request
end

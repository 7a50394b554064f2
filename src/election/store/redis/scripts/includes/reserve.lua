-- Reserves a free lease for the best *standby*, an instance that waits to lead. succession.rs has the rules. Times are in ms.
-- `caller` is the instance that tries to win (see follow.lua), and `last` has the term key's fields from before its attempt.
-- A higher rank is better: it means fewer recent failures, or else a higher configured priority.
--
-- The field `reserved` is `TOKEN SINCE`: after which term the lease was reserved, and since when.
--#include "../../../../../lua/time.lua"
--#include "rank.lua"
--#include "ranking.lua"
--#include "standbys.lua"
--#include "terms.lua"
--#include "wake.lua"

-- Adds the last leader to the standbys, if an outage may have ended its term. It has no entry of its own until it returns.
local function add_cut_off_leader(term_key, last, standbys)
  local OUTAGE_ENDINGS = {open = true, expired = true, lost = true, renew_error = true}
  local term = read_term(term_key, tonumber(last.terms) or 0)
  -- `seen` is the time of a standby's last attempt, so 0 says that this one has not returned yet.
  if term and OUTAGE_ENDINGS[term.ending] then table.insert(standbys, {id = term.id, rank = term.rank, seen = 0}) end
end

-- Whether the caller must still wait for this standby, if the lease was reserved at `since`.
local function must_wait_for(standby, caller, since, now)
  if standby.rank <= caller.rank or standby.id == caller.id then return false end

  local limit = RESERVATION_MS
  -- Instances reconnect at different times after an outage, so a higher priority gets longer to return.
  if caller.after_outage and priority(standby.rank) > priority(caller.rank) then limit = OUTAGE_RESERVATION_MS end
  -- A standby that has made an attempt since the reservation is alive, and gets more time.
  local has_answered = tonumber(standby.seen) >= since
  if has_answered then limit = limit + RESERVATION_MS end
  -- The clock may have been set back.
  return math.abs(now - since) < limit
end

-- Returns since when the lease is reserved after the term with this token, or nothing if it is not.
local function read_reservation(term_key, token)
  local text = redis.call('HMGET', term_key, 'reserved')[1] or ''
  local after_token, since = text:match('^(%d+) (%d+)$')
  if after_token == token then return tonumber(since) end
end

-- Reserves the free lease if the caller must wait for better standbys, and wakes them once. Returns whether it is reserved.
local function reserve(lease, term_key, caller, last, now)
  -- Nobody can be better if the group has never used ranks. The election of a shard records no standbys.
  local are_all_equal = caller.rank == DEFAULT_RANK and not last.ranked
  if caller.kind == 'shards' or are_all_equal then return false end

  -- There is no list while ranks are ignored because leaders keep failing. An instance that was named to lead next never waits.
  local standbys, successor = ranked(term_key, now, caller.after_outage)
  if not standbys or caller.id == successor then return false end
  if caller.after_outage then add_cut_off_leader(term_key, last, standbys) end

  -- Before the group's first term there is no token.
  local token = last.token or '0'
  local since = read_reservation(term_key, token)
  local is_new = not since
  if is_new then since = now end

  local is_reserved = false
  for _, standby in ipairs(standbys) do
    if must_wait_for(standby, caller, since, now) then
      is_reserved = true
      if is_new then wake(lease, standby.id, token) end
    end
  end
  if is_reserved then redis.call('HSET', term_key, 'reserved', token .. ' ' .. digits(since)) end
  return is_reserved
end

-- If a better standby should get the free lease, records the caller as a standby and returns true.
local function give_way(lease, term_key, caller, last, now)
  -- A damaged record must not stop the election.
  local ok, is_reserved = pcall(reserve, lease, term_key, caller, last, now)
  if not ok or not is_reserved then return false end

  pcall(record_standby, term_key, caller, RESERVED_RETRY_MS)
  return true
end

-- Reserves a free lease for the best standby. follow.lua describes a caller, and attempt.lua reads `last`.
--#include "../../../../../lua/time.lua"
--#include "terms.lua"
--#include "successors.lua"

-- The last leader, if an outage may have ended its term. It has no entry as a standby until it returns.
local function cut_off_leader(term_key, last)
  local term = read_term(term_key, tonumber(last.terms) or 0)
  local endings = {open = true, expired = true, lost = true, renew_error = true}
  return term and endings[term.ending] and {id = term.id, rank = term.rank, seen = 0}
end

-- Whether the free lease is reserved for a better instance than the caller.
local function is_reserved(lease, term_key, caller, last, now)
  local are_all_equal = caller.rank == DEFAULT_RANK and not last.ranked
  if caller.kind == 'shards' or are_all_equal then return false end
  local standbys, requested = ranked(term_key, now, caller.after_outage)
  if not standbys or caller.id == requested then return false end
  if caller.after_outage then standbys[#standbys + 1] = cut_off_leader(term_key, last) end

  local token = last.token or '0'
  local after, recorded = (redis.call('HMGET', term_key, 'reserved')[1] or ''):match('^(%d+) (%d+)$')
  local since, has_better = after == token and tonumber(recorded) or now, false
  for _, it in ipairs(standbys) do
    -- A rank's priority follows its five digits for failures.
    local limit = caller.after_outage and it.rank:sub(6) > caller.rank:sub(6) and OUTAGE_RESERVATION_MS or RESERVATION_MS
    if tonumber(it.seen) >= since then limit = limit + RESERVATION_MS end
    if it.rank > caller.rank and it.id ~= caller.id and math.abs(now - since) < limit then
      has_better = true
      if after ~= token then wake(lease, it.id, token) end
    end
  end
  if has_better then redis.call('HSET', term_key, 'reserved', token .. ' ' .. digits(since)) end
  return has_better
end

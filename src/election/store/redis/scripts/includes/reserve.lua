-- Reserves a free lease for the best standby. follow.lua describes a caller.
--#include "../../../../../lua/time.lua"
--#include "terms.lua"
--#include "successors.lua"

-- Whether all instances are equal, so that an attempt need not rank the standbys.
local function are_all_equal(term_key, caller)
  return caller.rank == DEFAULT_RANK and not redis.call('HMGET', term_key, 'ranked')[1]
end

-- The last leader, if an outage may have ended its term. It has no entry as a standby until it returns.
local function cut_off_leader(term_key)
  local term = read_term(term_key, tonumber(redis.call('HMGET', term_key, 'terms')[1]) or 0)
  local endings = {open = true, expired = true, lost = true, renew_error = true}
  return term and endings[term.ending] and {id = term.id, rank = term.rank, seen = 0}
end

-- Whether the lease, which is free after the term with this token, is reserved for a better instance than the caller.
local function is_reserved(lease, term_key, caller, token, now)
  if caller.kind == 'shards' or are_all_equal(term_key, caller) then return false end
  local standbys, requested = ranked(term_key, now, caller.after_outage)
  if not standbys or caller.id == requested then return false end
  if caller.after_outage then standbys[#standbys + 1] = cut_off_leader(term_key) end
  local after, recorded = (redis.call('HMGET', term_key, 'reserved')[1] or ''):match('^(%d+) (%d+)$')
  local since, has_better = after == token and tonumber(recorded) or now, false
  for _, it in ipairs(standbys) do
    -- A rank's priority follows its five digits for failures.
    local limit = caller.after_outage and it.rank:sub(6) > caller.rank:sub(6) and 5000 or 250
    if tonumber(it.seen) >= since then limit = limit + 250 end
    if it.rank > caller.rank and it.id ~= caller.id and math.abs(now - since) < limit then
      has_better = true
      if after ~= token then wake(lease, it.id, token) end
    end
  end
  if has_better then redis.call('HSET', term_key, 'reserved', token .. ' ' .. digits(since)) end
  return has_better
end

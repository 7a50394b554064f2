-- Records standbys, and reserves a free lease for the best. store/standbys.rs has the format.
-- attempt.lua describes a caller.
--#include "../../../../../lua/time.lua"
--#include "terms.lua"
--#include "successors.lua"

-- Whether all instances are equal, so that an attempt need not rank the standbys.
local function are_all_equal(term_key, caller)
  return caller.rank == DEFAULT_RANK and not redis.call('HMGET', term_key, 'ranked')[1]
end

-- Deletes the caller's entry and those that are expired or damaged. With `left`, the lease's PTTL, it writes the
-- caller's new entry to the first free slot, or else in place of the last standby if that ranks lower.
-- Without `left`, it returns how many standbys remain.
local function update_standbys(term_key, caller, left)
  if caller.kind == 'shards' then return end
  local now = server_millis()
  local keeps_expired = left and caller.after_outage and not are_all_equal(term_key, caller)
  local slots, own, others = read_slots(term_key, now, keeps_expired), nil, 0
  for _, slot in ipairs(slots) do
    if slot.id and slot.id ~= caller.id then
      others = others + 1
    elseif left and not own then
      own = slot
    elseif slot.entry then
      redis.call('HDEL', term_key, slot.field, slot.field .. ':rank')
    end
  end
  if not left then return others end
  -- A Go leader records no name, and the dashboard needs it.
  if not redis.call('HMGET', term_key, 'name')[1] then
    redis.call('HSET', term_key, 'name', caller.name, 'kind', caller.kind)
  end
  own = own or not are_all_equal(term_key, caller) and (ranked(term_key, slots, now) or {})[32]
  if not own or own.rank and own.rank >= caller.rank then return end
  local lifetime = math.min(caller.wait, left < 0 and 86400000 or left) + caller.ttl
  redis.call('HSET', term_key, own.field,
    digits(now) .. ' ' .. digits(lifetime) .. ' ' .. caller.id .. (caller.metadata:gsub('^=', '\n')))
  if caller.rank ~= DEFAULT_RANK then
    redis.call('HSET', term_key, 'ranked', 1,
      own.field .. ':rank', caller.rank .. ' ' .. digits(now) .. ' ' .. caller.id)
  end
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
  local standbys, requested = ranked(term_key, read_slots(term_key, now, caller.after_outage), now)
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

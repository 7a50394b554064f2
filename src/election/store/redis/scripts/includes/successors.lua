-- Reads and ranks the standbys. store/standbys.rs has the format, and succession.rs the rules.
--#include "terms.lua"

-- Returns all 32 slots. A slot has an id only if its standby is alive, and an entry unless it is empty. After an
-- outage, an expired entry is no sign that its standby has gone.
local function read_slots(term_key, now, after_outage)
  local slots = {}
  for at = 1, 32 do slots[at] = 'standby:' .. at - 1 end
  for at, entry in ipairs(redis.call('HMGET', term_key, unpack(slots))) do
    local seen, lifetime, id = (entry or ''):match('^(%d+) (%d+) ([^\n]+)')
    local is_alive = seen and (after_outage or math.abs(now - seen) < tonumber(lifetime))
    slots[at] = {field = slots[at], entry = entry, seen = seen, id = is_alive and id}
  end
  return slots
end

-- Returns the live standbys with their ranks, the best first, and the id that a resignation has asked for. Chance
-- orders equals. Returns nothing for an unstable group, unless a successor was asked for.
local function ranked(term_key, slots, now)
  local standbys, fields = {}, {'token', 'successor', 'ranked'}
  for _, slot in ipairs(slots) do
    if slot.id then standbys[#standbys + 1], fields[#fields + 1] = slot, slot.field .. ':rank' end
  end
  local found = redis.call('HMGET', term_key, unpack(fields))
  local token, requested = (found[2] or ''):match('^(%d+) (.+)')
  requested = token == found[1] and requested
  -- Among equals, chance decides anyway, so short terms need not cost the group its quick handover.
  if not requested and unstable_terms(term_key, now * 1000, not found[3]) then return end
  for at, it in ipairs(standbys) do
    local rank, seen, id = (found[at + 3] or ''):match('^(%d+) (%d+) (.+)')
    -- '9' sorts above every rank.
    it.rank = it.id == requested and '9' or seen == it.seen and id == it.id and rank or DEFAULT_RANK
    it.order = it.rank .. redis.sha1hex(it.id .. now)
  end
  table.sort(standbys, function(a, b) return a.order > b.order end)
  return standbys, requested
end

-- Tells a standby that it should take the lease. Returns whether it is listening.
local function wake(lease, id, token)
  local count = redis.pcall('PUBLISH', lease .. ':' .. id .. ':wake', token)
  return type(count) == 'number' and count > 0
end

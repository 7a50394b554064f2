-- Reads and ranks the standbys. store/standbys.rs has the format, and succession.rs the rules.
--#include "slots.lua"
--#include "terms.lua"
--#include "stability.lua"
--#include "successor.lua"

-- Returns the live standbys with their ranks, the best first, and the id that a resignation has asked for. Chance
-- orders equals. Returns nothing for an unstable group, unless a successor was asked for.
local function ranked(term_key, now, after_outage)
  local standbys, fields = {}, {'token', 'successor', 'ranked'}
  local entries = read_slots(term_key)
  drop_expired(entries, now, after_outage)
  for at = 1, STANDBY_SLOTS do
    if entries[at] then
      local seen, id = entries[at]:match('^(%d+) %d+ ([^\n]+)')
      standbys[#standbys + 1] = {field = slot_field(at), seen = seen, id = id}
      fields[#fields + 1] = standbys[#standbys].field .. ':rank'
    end
  end
  local found = redis.call('HMGET', term_key, unpack(fields))
  local token, requested = parse_successor(found[2])
  requested = token == found[1] and requested
  -- Among equals, chance decides anyway, so short terms need not cost the group its quick handover.
  if not requested and unstable_terms(term_key, now * 1000, not found[3]) then return end
  local salt = tostring(now)
  for at, it in ipairs(standbys) do
    local rank, seen, id = (found[at + 3] or ''):match('^(%d+) (%d+) (.+)')
    -- '9' sorts above every rank.
    it.rank = it.id == requested and '9' or seen == it.seen and id == it.id and rank or DEFAULT_RANK
    it.order = it.rank .. redis.sha1hex(it.id .. salt)
  end
  table.sort(standbys, function(a, b) return a.order > b.order end)
  return standbys, requested
end

-- Tells a standby that it should take the lease. Returns whether it is listening.
local function wake(lease, id, token)
  local count = redis.pcall('PUBLISH', lease .. ':' .. id .. ':wake', token)
  return type(count) == 'number' and count > 0
end

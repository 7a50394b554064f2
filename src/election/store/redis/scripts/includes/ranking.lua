-- Ranks the standbys. succession.rs has the rules. Times are in ms.
--#include "slots.lua"
--#include "stability.lua"
--#include "successor.lua"

-- Reads the ranks into these standbys. With the same command it reads, and returns, the id of any successor that was named in
-- the latest term, and whether the group has ranks.
local function read_ranks(term_key, standbys)
  local fields = {}
  for at = 1, #standbys do fields[at] = standbys[at].rank_field end
  local values = redis.call('HMGET', term_key, 'token', 'successor', 'ranked', unpack(fields))

  local GROUP_FIELDS = 3
  for at = 1, #standbys do
    local text = values[GROUP_FIELDS + at]
    if text then apply_rank(standbys[at], text) end
  end

  local token, successor, has_ranks = unpack(values)
  local named_in_term, id = parse_successor(successor)
  if named_in_term ~= token then return nil, has_ranks end
  return id, has_ranks
end

-- Returns the live standbys, the best first, and the id of any named successor. That one comes first, and chance orders equals.
-- Returns nothing for an unstable group, unless a successor was named.
local function ranked(term_key, now, after_outage)
  local entries = read_slots(term_key)
  drop_expired(entries, now, after_outage)
  local standbys = parse_standbys(entries)
  local successor, has_ranks = read_ranks(term_key, standbys)

  -- Among equals, chance decides anyway, so short terms need not cost the group its quick handover.
  local only_failures = not has_ranks
  if not successor and unstable_terms(term_key, now * 1000, only_failures) then return end

  local TOP_RANK = '9'
  local salt = tostring(now)
  for _, standby in ipairs(standbys) do
    if standby.id == successor then standby.rank = TOP_RANK end
    standby.order = standby.rank .. redis.sha1hex(standby.id .. salt)
  end
  table.sort(standbys, function(a, b) return a.order > b.order end)
  return standbys, successor
end

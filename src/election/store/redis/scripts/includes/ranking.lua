-- Ranks the *standbys*, the instances that wait to lead. succession.rs has the rules. Times are in ms.
-- A rank is a text of digits, and a better one sorts higher. A *successor* is a standby that was named to lead next.
--#include "rank.lua"
--#include "slots.lua"
--#include "stability.lua"
--#include "successor.lua"

-- Sets `rank` in each of these standbys that has a stored rank. To save a command, it also returns two facts about the group:
-- the id of the successor if one was named in the latest term, and the field `ranked`, which is set once ranks are in use.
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

-- Returns the live standbys, the best first, and the id of any successor. The successor comes first, and chance breaks ties.
-- Returns nothing if there is no successor and the group is *unstable*: its latest terms all failed or were short.
-- With `after_outage`, expired standbys count as live, since they may have been unable to reach Redis.
local function ranked(term_key, now, after_outage)
  local entries = read_slots(term_key)
  drop_expired(entries, now, after_outage)
  local standbys = parse_standbys(entries)
  local successor, has_ranks = read_ranks(term_key, standbys)

  -- Without ranks the order is random anyway, so only failed terms count as unstable, and short ones keep the quick handover.
  local only_failures = not has_ranks
  if not successor and unstable_terms(term_key, now * 1000, only_failures) then return end

  local salt = tostring(now)
  for _, standby in ipairs(standbys) do
    if standby.id == successor then standby.rank = top_rank() end
    standby.order = standby.rank .. redis.sha1hex(standby.id .. salt)
  end
  table.sort(standbys, function(a, b) return a.order > b.order end)
  return standbys, successor
end

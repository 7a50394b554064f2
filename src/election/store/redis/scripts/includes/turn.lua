-- Gives a lower priority a turn, so that leaders who keep stepping down starve nobody. succession.rs has the rule.
--#include "../../../../../lua/time.lua"
--#include "terms.lua"
--#include "successors.lua"

-- If the latest terms were short or have failed, and no deploy explains that, returns the lowest priority among them.
local function lowest_of_short_terms(term_key, last, now)
  local lowest, has_led, has_repeated, instances = nil, {}, false, 0
  for count = 1, RING_SIZE do
    local term = read_term(term_key, last + 1 - count)
    if not term or now - term.since >= UNSTABLE_PERIOD_US or term.lasted >= SHORT_TERM_US and not term.has_failed then return end
    if not lowest or priority(term.rank) < lowest then lowest = priority(term.rank) end
    -- A deploy stops each instance once: the standbys, the leader, and one that is restarting.
    has_repeated, has_led[term.id] = has_repeated or has_led[term.id], true
    instances = math.max(instances, term.standbys + 2)
    if count >= UNSTABLE_TERMS and (has_repeated or count > instances) then return lowest end
  end
end

-- If a turn is due after the term with this token, names its standby as a resignation would.
local function give_turn(term_key, token)
  local last, successor, has_ranks = unpack(redis.call('HMGET', term_key, 'terms', 'successor', 'ranked'))
  if not has_ranks then return end
  local named_in, oldest = (successor or ''):match('^(%d+) .'), read_term(term_key, last + 1 - TERMS_PER_TURN)
  if named_in and (not oldest or tonumber(named_in) >= tonumber(oldest.token)) then return end

  local lowest, lower = lowest_of_short_terms(term_key, last, server_micros()), {}
  for _, standby in ipairs(lowest and ranked(term_key, server_millis()) or {}) do
    if priority(standby.rank) < lowest then lower[#lower + 1] = standby.id end
  end
  if #lower == 0 then return end
  table.sort(lower)
  redis.call('HSET', term_key, 'successor', token .. ' ' .. lower[token % #lower + 1])
end

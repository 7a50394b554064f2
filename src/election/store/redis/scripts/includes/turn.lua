-- Gives a lower priority a turn, so that leaders who keep stepping down starve nobody. succession.rs has the rule.
-- A *standby* is an instance that waits to lead. It gets a *turn* when the field `successor` names it, so that it leads next.
-- That field also has the token of the term in which it was named.
-- A *term* is one instance's time as the leader. Terms are numbered, and each has a larger token than the one before.
--#include "../../../../../lua/time.lua"
--#include "terms.lua"
--#include "ranking.lua"
--#include "rank.lua"
--#include "stability.lua"
--#include "successor.lua"

-- If the latest terms were short or have failed, and no deploy explains that, returns the lowest priority among them.
-- It reads back from the term with the number `newest`.
local function lowest_of_short_terms(term_key, newest, now)
  local lowest
  local has_led = {}
  local any_led_twice = false
  local instances = 0
  for count = 1, RING_SIZE do
    local term = read_term(term_key, newest + 1 - count)
    if not term or now - term.since >= UNSTABLE_PERIOD_US then return end
    if term.lasted >= SHORT_TERM_US and not term.has_failed then return end

    if not lowest or priority(term.rank) < lowest then lowest = priority(term.rank) end
    if has_led[term.id] then any_led_twice = true end
    has_led[term.id] = true
    -- The group's size: its standbys, the leader, and one instance that may be restarting.
    instances = math.max(instances, term.standbys + NON_STANDBYS)

    -- A deploy stops each instance only once.
    local may_be_deploy = count <= instances and not any_led_twice
    if count >= UNSTABLE_TERMS and not may_be_deploy then return lowest end
  end
end

-- Whether this value of the field `successor` may be from one of the last TERMS_PER_TURN terms.
-- `newest` is the latest term's number. If the history does not reach back that far, any successor counts as recent.
local function is_recent_successor(term_key, newest, successor)
  local oldest = read_term(term_key, newest + 1 - TERMS_PER_TURN)
  local token = parse_successor(successor)
  if not token then return false end
  return not oldest or tonumber(token) >= tonumber(oldest.token)
end

-- Returns the sorted ids of the standbys whose priority is below this limit.
local function standbys_below(term_key, limit)
  -- `ranked` returns nothing while ranks are ignored because leaders keep failing.
  local standbys = ranked(term_key, server_millis()) or {}
  local ids = {}
  for _, standby in ipairs(standbys) do
    if priority(standby.rank) < limit then table.insert(ids, standby.id) end
  end
  table.sort(ids)
  return ids
end

-- If a turn is due after the term with this token, names a standby with a lower priority as its successor.
local function give_turn(term_key, token)
  local newest, successor, has_ranks = unpack(redis.call('HMGET', term_key, 'terms', 'successor', 'ranked'))
  -- Without ranks, all priorities are equal. A recent successor rules out a turn, so that turns stay rare.
  if not has_ranks or is_recent_successor(term_key, newest, successor) then return end

  local lowest = lowest_of_short_terms(term_key, newest, server_micros())
  if not lowest then return end
  local ids = standbys_below(term_key, lowest)
  if #ids == 0 then return end

  -- The token stands in for a random number.
  local chosen = ids[token % #ids + 1]
  redis.call('HSET', term_key, 'successor', pack_successor(token, chosen))
end

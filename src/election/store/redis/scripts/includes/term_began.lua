-- Records in the history that a term begins. `last` has the term key's fields from before the win, and `standbys` is a count.
-- A *term* is one instance's time as the leader, and *standbys* wait to lead. A group is *unstable* if its latest terms all
-- failed or were short. The field `unstable` sums up those terms as a *streak* (see streak.lua). Times are in µs.
--#include "../../../../../lua/time.lua"
--#include "held.lua"
--#include "terms.lua"
--#include "streak.lua"
--#include "rank.lua"
--#include "stability.lua"

-- Whether the streak alone shows that the group is still unstable, which saves reading dozens of terms. It does if the previous
-- term was short too, and the streak has more terms than a deploy explains, which is one for each instance.
local function stays_unstable(streak, last, now, standbys)
  -- A group that records a job's runs or uses ranks has further rules, which need the history.
  if last.runs or last.ranked then return false end

  local exceeds_deploy = tonumber(streak.count) > standbys + NON_STANDBYS
  -- `streak.last` is when the previous term began.
  local was_short = math.abs(now - streak.last) < SHORT_TERM_US
  return exceeds_deploy and was_short
end

-- Updates the field `unstable` from the terms before this one, or deletes it if the group is stable. Monitoring reads it.
local function record_instability(term_key, last, now, standbys)
  local streak = parse_streak(last.unstable)
  if streak and stays_unstable(streak, last, now, standbys) then
    redis.call('HSET', term_key, 'unstable', pack_streak(streak.count, streak.first, now, streak.lasted))
    return
  end

  local count, first = unstable_terms(term_key, now)
  if count then
    local average = digits((now - first) / count)
    -- A streak that continues keeps its start.
    if streak then first = streak.first end
    redis.call('HSET', term_key, 'unstable', pack_streak(count, first, now, average))
  elseif last.unstable then
    redis.call('HDEL', term_key, 'unstable')
  end
end

-- Returns the number in the field `terms`, or 0 if that is missing, damaged or too long to be exact.
local function parse_term_count(text)
  local MOST_DIGITS = 14
  if not text or #text > MOST_DIGITS or not text:find('^%d+$') then return 0 end
  return tonumber(text)
end

-- Adds the previous term to the history if it is missing, as in formats 1 and 2. Returns the count of terms.
local function complete_history(term_key, last)
  local count = parse_term_count(last.terms)
  local is_recorded = read_term_token(term_key, count) == last.token
  -- A parked holder has only blocked the lease, and has not led.
  local had_leader = last.token and last.since and last.holder and not is_parked(last.holder)
  if is_recorded or not had_leader then return count end

  append_term(term_key, count + 1, last.token, last.since, 'unknown', last.holder)
  return count + 1
end

-- Adds the caller's new term to the history, and updates the group's name, its kind and its field `unstable`. The election of a
-- shard keeps no history.
local function record_term(term_key, caller, last, token, since, standbys)
  if caller.kind == 'shards' then return end
  -- A damaged streak must not keep the term out of the history.
  pcall(record_instability, term_key, last, since, standbys)
  redis.call('HSET', term_key, 'name', caller.name, 'kind', caller.kind)

  local number = complete_history(term_key, last) + 1
  append_term(term_key, number, token, since, 'open', caller.id)

  local has_rank = caller.rank ~= DEFAULT_RANK
  if has_rank then redis.call('HSET', term_key, 'ranked', 1) end
  -- stability.lua uses a term's rank (its leader's priority) and number of standbys to recognise a deploy. The default rank with
  -- up to two standbys makes no difference there, and is not stored.
  if has_rank or standbys > 2 then write_term_rank(term_key, number, token, caller.rank, standbys) end
end

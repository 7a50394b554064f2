-- Records that a term begins. store/record.rs has the format, and attempt.lua reads `last`.
--#include "../../../../../lua/time.lua"
--#include "held.lua"
--#include "terms.lua"
--#include "streak.lua"

-- Whether the group is still unstable, judging by its streak alone. Equals that have had more short terms than a deploy
-- explains stay unstable with each further one. Their successor then need not wait while dozens of terms are read again.
local function stays_unstable(streak, last, now, standbys)
  if last.runs or last.ranked then return false end

  local exceeds_deploy = tonumber(streak.count) > standbys + 2
  local was_short = math.abs(now - streak.last) < SHORT_TERM_US
  return exceeds_deploy and was_short
end

-- Updates the streak `unstable`, which tells `problems` whether the terms before this one were unstable.
local function record_instability(term_key, last, now, standbys)
  local streak = parse_streak(last.unstable)
  if streak and stays_unstable(streak, last, now, standbys) then
    redis.call('HSET', term_key, 'unstable', pack_streak(streak.count, streak.first, now, streak.lasted))
    return
  end

  local count, first = unstable_terms(term_key, now)
  if count then
    local average = digits((now - first) / count)
    if streak then first = streak.first end
    redis.call('HSET', term_key, 'unstable', pack_streak(count, first, now, average))
  elseif last.unstable then
    redis.call('HDEL', term_key, 'unstable')
  end
end

local function record_term(term_key, caller, last, token, since, standbys)
  if caller.kind == 'shards' then return end
  pcall(record_instability, term_key, last, since, standbys)
  redis.call('HSET', term_key, 'name', caller.name, 'kind', caller.kind)
  local count = last.terms and #last.terms < 15 and tonumber(last.terms:match('^%d+$') or '') or 0
  local function append(...)
    count = count + 1
    redis.call('HSET', term_key, 'terms', digits(count), 'term:' .. count % RING_SIZE, table.concat({...}, ' '))
  end
  -- Older versions record no terms.
  local newest = redis.call('HMGET', term_key, 'term:' .. count % RING_SIZE)[1] or ''
  if last.token and last.since and last.holder and not is_parked(last.holder) and newest:match('^%d+') ~= last.token then
    append(last.token, last.since, '- unknown', last.holder)
  end
  append(token, since, '- open', caller.id)
  if caller.rank ~= DEFAULT_RANK then redis.call('HSET', term_key, 'ranked', 1) end
  -- Up to two standbys make no difference to what is unstable.
  if caller.rank ~= DEFAULT_RANK or standbys > 2 then
    redis.call('HSET', term_key, 'rank:' .. count % RING_SIZE, token .. ' ' .. caller.rank .. ' ' .. standbys)
  end
end

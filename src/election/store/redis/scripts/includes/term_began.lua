-- Records that a term begins. store/record.rs has the format, and attempt.lua reads `last`.
--#include "../../../../../lua/time.lua"
--#include "held.lua"
--#include "terms.lua"

-- Tells `problems` whether the terms before this one were unstable. The field has the format of `streak`.
local function record_instability(term_key, last, now, standbys)
  local count, first, latest, lasted = (last.unstable or ''):match('^(%d+) (%d+) (%d+) (%d+)')
  -- Equals that have had more such terms than a deploy explains stay unstable with each further short term. Their
  -- successor then need not wait while dozens of terms are read again.
  local continues = count and tonumber(count) > standbys + 2 and math.abs(now - latest) < SHORT_TERM_US
  if last.runs or last.ranked or not continues then
    local since
    count, since = unstable_terms(term_key, now)
    if not count then return last.unstable and redis.call('HDEL', term_key, 'unstable') end
    first, lasted = first or since, digits((now - since) / count)
  end
  redis.call('HSET', term_key, 'unstable', table.concat({count, first, now, lasted}, ' '))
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

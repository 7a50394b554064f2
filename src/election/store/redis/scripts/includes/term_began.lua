-- Records that a term begins. store/record.rs has the format.
--#include "../../../../../lua/time.lua"
--#include "held.lua"
--#include "terms.lua"

-- Tells `problems` whether the terms before this one were unstable. The field has the format of `streak`.
local function record_instability(term_key, now, standbys)
  local recorded, runs, has_ranks = unpack(redis.call('HMGET', term_key, 'unstable', 'runs', 'ranked'))
  local count, first, last, lasted = (recorded or ''):match('^(%d+) (%d+) (%d+) (%d+)')
  -- Equals that have had more such terms than a deploy explains stay unstable with each further short term. Their
  -- successor then need not wait while dozens of terms are read again.
  local continues = count and tonumber(count) > standbys + 2 and math.abs(now - last) < 60e6
  if runs or has_ranks or not continues then
    local since
    count, since = unstable_terms(term_key, now)
    if not count then return recorded and redis.call('HDEL', term_key, 'unstable') end
    first, lasted = first or since, digits((now - since) / count)
  end
  redis.call('HSET', term_key, 'unstable', table.concat({count, first, now, lasted}, ' '))
end

local function record_term(term_key, caller, token, since, standbys)
  if caller.kind == 'shards' then return end
  pcall(record_instability, term_key, since, standbys)
  redis.call('HSET', term_key, 'name', caller.name, 'kind', caller.kind)
  local last = redis.call('HMGET', term_key, 'terms', 'token', 'since', 'holder')
  local count = last[1] and #last[1] < 15 and tonumber(last[1]:match('^%d+$') or '') or 0
  local function append(...)
    count = count + 1
    redis.call('HSET', term_key, 'terms', digits(count), 'term:' .. count % 50, table.concat({...}, ' '))
  end
  -- Older versions record no terms.
  local newest = redis.call('HMGET', term_key, 'term:' .. count % 50)[1] or ''
  if last[2] and last[3] and last[4] and not is_parked(last[4]) and newest:match('^%d+') ~= last[2] then
    append(last[2], last[3], '- unknown', last[4])
  end
  append(token, since, '- open', caller.id)
  if caller.rank ~= DEFAULT_RANK then redis.call('HSET', term_key, 'ranked', 1) end
  -- Up to two standbys make no difference to what is unstable.
  if caller.rank ~= DEFAULT_RANK or standbys > 2 then
    redis.call('HSET', term_key, 'rank:' .. count % 50, token .. ' ' .. caller.rank .. ' ' .. standbys)
  end
end

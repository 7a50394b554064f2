-- Collects the timings by renaming their key to one that has the leader's token.
-- KEYS: timings, the set of tokens with collected timings, then the collected timings of each token in ARGV.
-- ARGV: the number of this collection, this leader's token, the tokens of earlier leaders...
-- Returns {token, field, value, ...} for each of these tokens that is in the set, and the other tokens in the set. The
-- field 'taken' has the number of the collection.
--#include "../includes/fence.lua"

local timings, tokens, own = unpack(KEYS, 1, 3)
local collection = ARGV[1]

-- If the key exists, its timings are not deleted yet, or were collected by a call whose reply was lost.
if redis.call('EXISTS', own) == 0 and redis.call('TYPE', timings).ok ~= 'none' then
  if redis.call('TYPE', timings).ok ~= 'hash' then
    return redis.error_reply('WRONGTYPE the key ' .. timings .. ' must be a hash')
  end
  redis.call('SADD', tokens, fence.token)
  redis.call('RENAME', timings, own)
  redis.call('HSET', own, 'taken', collection)
end
local key_of, taken, others = {}, {}, {}
for i = 2, #ARGV do key_of[ARGV[i]] = KEYS[i + 1] end
for _, token in ipairs(redis.call('SMEMBERS', tokens)) do
  if key_of[token] then
    taken[#taken + 1] = redis.call('HGETALL', key_of[token])
    table.insert(taken[#taken], 1, token)
  else
    others[#others + 1] = token
  end
end
return {taken, others}

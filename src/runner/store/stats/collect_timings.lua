-- Collects the timings by renaming their key to one that has the leader's token.
-- KEYS: those of `fence`; then timings, the set of tokens with collected timings, then the collected timings of each token
-- in ARGV.
-- ARGV: those of `fence`; then the number of this collection, this leader's token, the tokens of earlier leaders...
-- Returns {token, field, value, ...} for each of these tokens that is in the set, and the other tokens in the set. The
-- field 'taken' has the number of the collection.
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local timings, tokens, own = unpack(KEYS, 3, 5)
local collection = ARGV[4]
local collected_keys, known_tokens = slice(KEYS, 5), slice(ARGV, 5)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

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
for i, token in ipairs(known_tokens) do key_of[token] = collected_keys[i] end
for _, token in ipairs(redis.call('SMEMBERS', tokens)) do
  if key_of[token] then
    taken[#taken + 1] = redis.call('HGETALL', key_of[token])
    table.insert(taken[#taken], 1, token)
  else
    others[#others + 1] = token
  end
end
return {taken, others}

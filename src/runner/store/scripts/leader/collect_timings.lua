-- Collects the timings by renaming their key to one that has the leader's token.
-- KEYS[3..]: timings, the set of tokens with collected timings, then the collected timings of each token in ARGV.
-- ARGV[3..]: the number of this collection, this leader's token, the tokens of earlier leaders...
-- Returns {token, field, value, ...} for each of these tokens that is in the set, and the other tokens in the set. The
-- field 'taken' has the number of the collection.
if not leads() then return redis.status_reply('NOTLEADER') end
local own = KEYS[5]
-- If the key exists, its timings are not deleted yet, or were collected by a call whose reply was lost.
if redis.call('EXISTS', own) == 0 and redis.call('TYPE', KEYS[3]).ok ~= 'none' then
  if redis.call('TYPE', KEYS[3]).ok ~= 'hash' then
    return redis.error_reply('WRONGTYPE the key ' .. KEYS[3] .. ' must be a hash')
  end
  redis.call('SADD', KEYS[4], ARGV[2])
  redis.call('RENAME', KEYS[3], own)
  redis.call('HSET', own, 'taken', ARGV[3])
end
local key_of, taken, others = {}, {}, {}
for i = 4, #ARGV do key_of[ARGV[i]] = KEYS[i + 1] end
for _, token in ipairs(redis.call('SMEMBERS', KEYS[4])) do
  if key_of[token] then
    taken[#taken + 1] = redis.call('HGETALL', key_of[token])
    table.insert(taken[#taken], 1, token)
  else
    others[#others + 1] = token
  end
end
return {taken, others}

-- Deletes timings that were collected and used. A call that arrives late deletes none that were collected after it was
-- sent.
-- KEYS[3..]: the set of tokens with collected timings, the last average, then the key of each collection.
-- ARGV[3..]: the sum and the count to store as the last average, then the token and the number of each collection.
if not leads() then return redis.status_reply('NOTLEADER') end
for i = 5, #KEYS do
  local token, number = ARGV[2 * i - 5], ARGV[2 * i - 4]
  if (redis.call('HGET', KEYS[i], 'taken') or '0') == number then
    redis.call('DEL', KEYS[i])
    redis.call('SREM', KEYS[3], token)
  end
end
if ARGV[4] ~= '0' then redis.call('HSET', KEYS[4], 'sum_ms', ARGV[3], 'count', ARGV[4]) end

-- Deletes timings that were collected and used. A call that arrives late deletes none that were collected after it was
-- sent.
-- KEYS: the set of tokens with collected timings, the last average, then the key of each collection.
-- ARGV: the sum and the count to store as the last average, then the token and the number of each collection.
--#include "../includes/fence.lua"

local tokens, last_average = KEYS[1], KEYS[2]
local sum, count = ARGV[1], ARGV[2]

for i = 3, #KEYS do
  local token, number = ARGV[2 * i - 3], ARGV[2 * i - 2]
  if (redis.call('HGET', KEYS[i], 'taken') or '0') == number then
    redis.call('DEL', KEYS[i])
    redis.call('SREM', tokens, token)
  end
end
if count ~= '0' then redis.call('HSET', last_average, 'sum_ms', sum, 'count', count) end

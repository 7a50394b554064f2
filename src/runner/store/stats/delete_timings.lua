-- Deletes timings that were collected and used. A call that arrives late deletes none that were collected after it was
-- sent.
-- KEYS: those of `fence`; then the set of tokens with collected timings, the last average, then the key of each collection.
-- ARGV: those of `fence`; then the sum and the count to store as the last average, then the token and the number of each
-- collection.
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local tokens, last_average = KEYS[3], KEYS[4]
local sum, count = ARGV[4], ARGV[5]
local collected_keys, collections = slice(KEYS, 5), slice(ARGV, 6)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

for i, key in ipairs(collected_keys) do
  local token, number = collections[2 * i - 1], collections[2 * i]
  if (redis.call('HGET', key, 'taken') or '0') == number then
    redis.call('DEL', key)
    redis.call('SREM', tokens, token)
  end
end
if count ~= '0' then redis.call('HSET', last_average, 'sum_ms', sum, 'count', count) end

-- Releases a unique lock if it still has this value.
-- KEYS: each key that the lock may have.
-- ARGV: value.
for _, key in ipairs(KEYS) do
  if redis.call('GET', key) == ARGV[1] then return redis.call('DEL', key) end
end
return 0

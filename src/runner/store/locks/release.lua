-- Releases a unique lock if it still has this value.
-- KEYS: each key that the lock may have.
-- ARGV: value.
local value = ARGV[1]

for _, key in ipairs(KEYS) do
  if redis.call('GET', key) == value then return redis.call('DEL', key) end
end
return 0

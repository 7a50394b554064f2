-- Releases unique locks that still have their values. It is sent in full, so keep it short.
-- KEYS: the locks.
-- ARGV: the value of each.
for i, key in ipairs(KEYS) do
  if redis.call('GET', key) == ARGV[i] then redis.call('DEL', key) end
end

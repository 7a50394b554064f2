-- Releases unique locks that still have their values. It is sent in full, so keep it short.
-- KEYS: the locks.
-- ARGV: the value of each.
-- Returns for each lock the error of reading it, or else 0.
local results = {}
for i, key in ipairs(KEYS) do
  local value = redis.pcall('GET', key)
  if value == ARGV[i] then redis.call('DEL', key) end
  results[i] = type(value) == 'table' and value or 0
end
return results

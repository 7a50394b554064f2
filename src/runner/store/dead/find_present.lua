-- KEYS: dead letters.
-- ARGV: ids of letters.
-- Returns those that the stream has.
local present = {}
for _, id in ipairs(ARGV) do
  if redis.call('XRANGE', KEYS[1], id, id)[1] then table.insert(present, id) end
end
return present

-- Checks which dead letters exist.
-- KEYS: dead letters.
-- ARGV: ids of letters.
-- Returns those that the stream has.
local dead = KEYS[1]
local ids = {unpack(ARGV)}

local present = {}
for _, id in ipairs(ids) do
  if redis.call('XRANGE', dead, id, id)[1] then table.insert(present, id) end
end
return present

-- Finds the dead letters whose coalescing key has had a newer success.
-- KEYS: the coalescing keys that have dead letters.
-- ARGV: the letters' ids.
-- Returns the ids of those letters.
--#include "../coalesce/dead_keys.lua"

local dead_keys = KEYS[1]

local found = {}
if not redis.pcall('ZRANGE', dead_keys, 0, 0)[1] then return found end
for _, id in ipairs(ARGV) do
  if is_superseded_letter(dead_keys, id) then found[#found + 1] = id end
end
return found

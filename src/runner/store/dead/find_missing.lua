-- Checks whether dead letters still exist, until it has read `BUDGET_BYTES`.
-- KEYS: dead letters.
-- ARGV: their ids.
-- Returns the last id that it has checked, and those that are missing.
--#include "../includes/lists.lua"

local dead = KEYS[1]

local last, missing, bytes_left = nil, {}, BUDGET_BYTES
for _, id in ipairs(ARGV) do
  local letter = redis.call('XRANGE', dead, id, id)[1]
  if letter then bytes_left = bytes_left - size_of(letter[2]) else missing[#missing + 1] = id end
  last = id
  if bytes_left <= 0 then break end
end
return {last, missing}

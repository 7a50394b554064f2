-- Adds delayed tasks that cannot be read to the dead letters.
-- KEYS: dead letters.
-- ARGV: entry and error of each.
-- Returns for each its id, or the error with which the server refuses it.
--#include "../includes/fence.lua"

local dead = KEYS[1]

local ids = {}
for i = 1, #ARGV, 2 do
  local entry, why = unpack(ARGV, i, i + 1)
  ids[#ids + 1] = redis.pcall('XADD', dead, '*', 'delayed', entry, 'format', 2, 'error', why)
end
return ids

-- Adds delayed tasks that cannot be read to the dead letters.
-- KEYS: those of `fence`; then dead letters.
-- ARGV: those of `fence`; then entry and error of each.
-- Returns for each its id, or the error with which the server refuses it.
--#include "../dead/letters.lua"
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local dead = KEYS[3]
local values = slice(ARGV, 4)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local ids = {}
for i = 1, #values, 2 do
  local entry, why = unpack(values, i, i + 1)
  ids[#ids + 1] = try_add_delayed_letter(dead, entry, why)
end
return ids

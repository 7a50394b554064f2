-- Forgets the coalescing keys of dead letters that are gone.
-- KEYS: those of `fence`; then stream, the coalescing keys that have dead letters.
-- ARGV: those of `fence`; then the letters' ids.
--#include "../coalesce/dead_keys.lua"
--#include "../includes/fence.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local dead_keys = KEYS[4]

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

for i = 4, #ARGV do forget_letter(dead_keys, ARGV[i]) end

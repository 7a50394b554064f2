-- Removes delayed tasks.
-- KEYS: those of `fence`; then delayed tasks.
-- ARGV: those of `fence`; then entries. Without any, it only fails if they could not be removed.
-- Returns how many were there.
--#include "../includes/access.lua"
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local delayed = KEYS[3]
local entries = slice(ARGV, 4)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

return redis.call('ZREM', delayed, NONE, unpack(entries))

-- Removes delayed tasks.
-- KEYS: delayed tasks.
-- ARGV: entries. Without any, it only fails if they could not be removed.
-- Returns how many were there.
--#include "../includes/fence.lua"
--#include "../includes/access.lua"

local delayed = KEYS[1]

return redis.call('ZREM', delayed, NONE, unpack(ARGV))

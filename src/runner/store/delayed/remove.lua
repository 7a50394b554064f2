-- Removes delayed tasks.
-- KEYS: delayed tasks.
-- ARGV: entries.
-- Returns how many were there.
--#include "../includes/fence.lua"

local delayed = KEYS[1]

return redis.call('ZREM', delayed, unpack(ARGV))

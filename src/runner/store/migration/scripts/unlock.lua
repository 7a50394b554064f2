-- Releases a unique lock if it still has this value.
-- KEYS: lock.
-- ARGV: value.
--#include "../../includes/fence.lua"

local lock = KEYS[1]
local value = ARGV[1]

if redis.call('GET', lock) == value then redis.call('DEL', lock) end

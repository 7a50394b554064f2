-- Tells whether the value of a unique lock begins with a prefix, on a cluster.
-- KEYS: the lock's shared and scoped key.
-- ARGV: prefix.
-- Returns 1 or 0.
--#include "holder.lua"

local shared_lock, scoped_lock = KEYS[1], KEYS[2]
local prefix = ARGV[1]

return is_held_with(shared_lock, scoped_lock, prefix) and 1 or 0

-- Tries to win the lease.
-- KEYS: lease, term.
-- ARGV: the fields of a caller, which includes/attempt.lua describes.
--#include "includes/attempt.lua"

local lease, term_key = unpack(KEYS)
local caller = new_caller(unpack(ARGV))

return acquire(lease, term_key, caller)

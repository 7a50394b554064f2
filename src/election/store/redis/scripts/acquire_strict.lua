-- Tries to win the lease in strict mode, and may park it instead.
-- KEYS: lease, term.
-- ARGV: the fields of a caller, which includes/attempt.lua describes.
--#include "includes/attempt.lua"
--#include "includes/park.lua"

local lease, term_key = unpack(KEYS)
local caller = new_caller(unpack(ARGV))

return acquire(lease, term_key, caller, park)

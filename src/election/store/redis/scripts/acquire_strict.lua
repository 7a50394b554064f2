-- Tries to win the lease in strict mode, and may park it instead.
-- KEYS: lease, term.
-- ARGV: the fields of a caller, which includes/follow.lua describes.
--#include "includes/follow.lua"

local lease, term_key = unpack(KEYS)
local caller = new_caller(unpack(ARGV))

local reply, holder = follow(lease, term_key, caller)
if reply then return reply end

-- Included only here, so that a follower does not pay for these definitions.
--#include "includes/attempt.lua"
--#include "includes/park.lua"
return acquire(lease, term_key, caller, holder, park)

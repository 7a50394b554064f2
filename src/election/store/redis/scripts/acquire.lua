-- Tries to win the lease with SET NX PX. `acquire` in includes/attempt.lua has the steps.
-- KEYS: lease, term.
-- ARGV: the fields of a caller, which includes/follow.lua describes.
-- Returns 'won', the token and the time (µs); what `stand_by` returns; or 'ghost' for an outdated attempt.
--#include "includes/follow.lua"

local lease, term_key = unpack(KEYS)
local caller = new_caller(unpack(ARGV))

local reply, holder = follow(lease, term_key, caller)
if reply then return reply end

-- Included only here, so that a follower does not pay for these definitions.
--#include "includes/attempt.lua"
return acquire(lease, term_key, caller, holder)

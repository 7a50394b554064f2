-- A session's first attempt: does what acquire.lua does, and reads the eviction policy.
-- KEYS: lease, term.
-- ARGV: the fields of a caller, which includes/attempt.lua describes.
--#include "includes/attempt.lua"
--#include "includes/eviction.lua"

local lease, term_key = unpack(KEYS)
local caller = new_caller(unpack(ARGV))

return with_eviction_policy(acquire(lease, term_key, caller))

-- A session's first attempt: does what acquire.lua does, and reads the eviction policy.
-- KEYS: lease, term.
-- ARGV: the fields of a caller, which includes/follow.lua describes.
--#include "includes/follow.lua"
--#include "includes/attempt.lua"
--#include "includes/eviction.lua"

local lease, term_key = unpack(KEYS)
local caller = new_caller(unpack(ARGV))

local reply, holder = follow(lease, term_key, caller)
return with_eviction_policy(reply or acquire(lease, term_key, caller, holder))

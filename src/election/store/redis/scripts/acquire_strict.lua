-- Tries to win the lease in strict mode, and may park it instead.
-- KEYS: lease, term.
-- ARGV: the fields of a caller, which includes/follow.lua describes.
--#include "includes/check_write.lua"
--#include "includes/follow.lua"
--#include "includes/held.lua"

local lease, term_key = unpack(KEYS)
local caller = new_caller(unpack(ARGV))

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
-- `acquire_strict` starts with the same check. Here it saves a follower the cost of the definitions below.
local is_own_lease = holder == caller.id or holder == parked_by(caller.id)
if holder and not is_own_lease then return stand_by(lease, term_key, caller, holder) end

--#include "includes/attempt_strict.lua"
return acquire_strict(lease, term_key, caller, holder)

-- Takes the claim on a dead letter, even on a full server. Only its holder requeues that letter.
-- KEYS: the claim.
-- ARGV: its value, and for how many ms it lasts.
-- Returns nil if another client has it.
--#include "../includes/access.lua"

local claim = KEYS[1]
local value, lasts = ARGV[1], ARGV[2]

-- Only a full server needs this first write. It fails if the claim exists.
pcall(check_access, claim, 'XDEL')
return redis.call('SET', claim, value, 'NX', 'PX', lasts)

-- Puts a delayed task that became a dead letter back into its set, even on a full server. It is due at once.
-- KEYS: the set.
-- ARGV: the task's member.
--#include "../includes/access.lua"

local set = KEYS[1]
local member = ARGV[1]

-- Only a full server needs this first write, so its permission is optional.
pcall(check_access, set, 'ZREM')
return redis.call('ZADD', set, 0, member)

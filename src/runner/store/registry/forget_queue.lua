-- Removes a queue from the registry, unless it was used since the leader read its entry.
-- KEYS: registry.
-- ARGV: name, when it was last used.
-- Returns 1 if it was removed, else 0.
--#include "../includes/fence.lua"

local registry = KEYS[1]
local name, last_used = ARGV[1], ARGV[2]

if string.match(redis.call('HGET', registry, name) or '', '^%d+') ~= last_used then return 0 end
return redis.call('HDEL', registry, name)

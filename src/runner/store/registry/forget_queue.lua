-- Removes a queue from the registry, unless it was used since the leader read its entry.
-- KEYS: those of `fence`; then registry.
-- ARGV: those of `fence`; then name, when it was last used.
-- Returns 1 if it was removed, else 0.
--#include "../includes/fence.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local registry = KEYS[3]
local name, last_used = ARGV[4], ARGV[5]

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

if string.match(redis.call('HGET', registry, name) or '', '^%d+') ~= last_used then return 0 end
return redis.call('HDEL', registry, name)

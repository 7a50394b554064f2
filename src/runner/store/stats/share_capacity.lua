-- Stores the capacity where Go instances read it.
-- KEYS: those of `fence`; then the shared capacity.
-- ARGV: those of `fence`; then the workers of each instance, and for how many ms that lasts.
--#include "../includes/fence.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local shared = KEYS[3]
local workers, lasts = ARGV[4], ARGV[5]

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

return redis.call('SET', shared, workers, 'PX', lasts)

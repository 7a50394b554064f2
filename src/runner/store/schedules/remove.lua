-- Removes a retired schedule, unless an instance has declared it again.
-- KEYS: those of `fence`; then schedules.
-- ARGV: those of `fence`; then name, when it was retired.
-- Returns 1 if it was removed, else 0.
--#include "../includes/fence.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local schedules = KEYS[3]
local name, retired_at = ARGV[4], ARGV[5]

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local declared, retired = unpack(redis.call('HMGET', schedules, 'declared:' .. name, 'retired:' .. name))
if declared or retired ~= retired_at then return 0 end
for _, field in ipairs({'timing', 'missed', 'message', 'done', 'retired', 'revived', 'last', 'paused'}) do
  redis.call('HDEL', schedules, field .. ':' .. name)
end
return 1

-- Removes a retired schedule, unless an instance has declared it again.
-- KEYS: schedules.
-- ARGV: name, when it was retired.
-- Returns 1 if it was removed, else 0.
--#include "../includes/fence.lua"

local schedules = KEYS[1]
local name, retired_at = ARGV[1], ARGV[2]

local declared, retired = unpack(redis.call('HMGET', schedules, 'declared:' .. name, 'retired:' .. name))
if declared or retired ~= retired_at then return 0 end
for _, field in ipairs({'timing', 'missed', 'message', 'done', 'retired', 'revived', 'last', 'paused'}) do
  redis.call('HDEL', schedules, field .. ':' .. name)
end
return 1

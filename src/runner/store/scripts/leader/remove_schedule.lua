-- Removes a retired schedule, unless an instance has declared it again.
-- KEYS[3]: schedules.
-- ARGV[3..]: name, when it was declared last.
-- Returns 1 if it was removed, else 0.
if not leads() then return redis.status_reply('NOTLEADER') end
local declared, retired = unpack(redis.call('HMGET', KEYS[3], 'declared:' .. ARGV[3], 'retired:' .. ARGV[3]))
if declared or retired ~= ARGV[4] then return 0 end
for _, field in ipairs({'timing', 'missed', 'message', 'done', 'retired', 'revived', 'last', 'paused'}) do
  redis.call('HDEL', KEYS[3], field .. ':' .. ARGV[3])
end
return 1

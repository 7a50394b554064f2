-- Removes a queue from the registry, unless it was used since the leader read its entry.
-- KEYS[3]: registry.
-- ARGV[3..]: name, when it was last used.
-- Returns 1 if it was removed, else 0.
if not leads() then return redis.status_reply('NOTLEADER') end
if string.match(redis.call('HGET', KEYS[3], ARGV[3]) or '', '^%d+') ~= ARGV[4] then return 0 end
return redis.call('HDEL', KEYS[3], ARGV[3])

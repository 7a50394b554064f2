-- Returns when the first delayed task is due, without the task itself, which may be large.
-- KEYS: delayed tasks.
local delayed = KEYS[1]

return redis.call('ZRANGE', delayed, 0, 0, 'WITHSCORES')[2]

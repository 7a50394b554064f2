-- Deletes a queue's declared schedules, unless it has stored ones, which a leader finds only through the same key.
-- KEYS: schedules.
-- Returns 1, or 0 if there are stored ones.

local schedules = KEYS[1]

if redis.pcall('HMGET', schedules, 'stored')[1] then return 0 end
redis.call('DEL', schedules)
return 1

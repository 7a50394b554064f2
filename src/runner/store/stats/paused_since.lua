-- Returns when the pause began, in Unix ms, or an empty string if that cannot be read. Nil if the queue is not paused.
-- KEYS: paused.
local paused = KEYS[1]

if redis.call('EXISTS', paused) == 0 then return nil end
local since = redis.pcall('GET', paused)
return type(since) == 'string' and since or ''

-- Returns the queue's own average run time in µs, if its history has one.
-- KEYS: history.
local history = KEYS[1]

local average = redis.pcall('HGET', history, 'average')
return type(average) == 'string' and string.match(average, '^%d+')

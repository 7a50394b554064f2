-- Returns when the newest dead letter was added, in Unix ms, or nil.
-- KEYS: dead letters.
local dead = KEYS[1]

local newest = redis.pcall('XREVRANGE', dead, '+', '-', 'COUNT', 1)[1]
return newest and string.match(newest[1], '^%d+')

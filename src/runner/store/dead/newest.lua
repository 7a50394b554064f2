-- Returns the server's time in ms, and the id of the newest dead letter if there is one.
-- KEYS: dead letters.
--#include "../../../lua/time.lua"

local dead = KEYS[1]

local now, newest = server_millis(), redis.call('XREVRANGE', dead, '+', '-', 'COUNT', 1)[1]
return {now, newest and newest[1] or false}

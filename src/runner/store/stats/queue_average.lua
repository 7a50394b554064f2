-- Returns the queue's own average run time and its recent one, in µs, if its history has them.
-- KEYS: history.
--#include "averages.lua"

local history = KEYS[1]

local average, recent = parse_averages(redis.pcall('HMGET', history, 'average', 'recent'))
return average and {average.micros, recent.micros}

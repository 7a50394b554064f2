-- Returns the queue's own average run time in µs, and {Unix ms, runs, total µs} for each of its latest rounds, if it has them.
-- KEYS: history.
--#include "averages.lua"

local history = KEYS[1]

local average, rounds = parse_averages(redis.pcall('HMGET', history, 'average', 'rounds'))
if not average then return nil end
for i, round in ipairs(rounds) do rounds[i] = {round.at, round.runs, round.micros} end
return {average.micros, rounds}

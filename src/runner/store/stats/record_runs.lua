-- Adds an instance's latest runs to a queue's history and its average run time.
-- KEYS: history.
-- ARGV: how many runs succeeded, how many failed, how many ended in any way, and their total time in microseconds.
--#include "history.lua"

local history = KEYS[1]
local succeeded, failed, runs, micros = unpack(ARGV, 1, 4)

add_to_history(history, succeeded, failed)
local average, weight = string.match(redis.call('HGET', history, 'average') or '', '^(%d+) (%d+)$')
local total, count = (average or 0) * (weight or 0) + micros, (weight or 0) + runs
-- Earlier runs weigh as much as 100 at most, so that the average follows a change.
redis.call('HSET', history, 'average', string.format('%.0f %.0f', total / math.max(count, 1), math.min(count, 100)))

-- Adds an instance's latest runs to a queue's history and its average run time.
-- KEYS: history.
-- ARGV: how many runs succeeded, how many failed, how many ended in any way, and their total time in microseconds.
add_to_history(KEYS[1], ARGV[1], ARGV[2])
local average, weight = string.match(redis.call('HGET', KEYS[1], 'average') or '', '^(%d+) (%d+)$')
local total, count = (average or 0) * (weight or 0) + ARGV[4], (weight or 0) + ARGV[3]
-- Earlier runs weigh as much as 100 at most, so that the average follows a change.
redis.call('HSET', KEYS[1], 'average', string.format('%.0f %.0f', total / math.max(count, 1), math.min(count, 100)))

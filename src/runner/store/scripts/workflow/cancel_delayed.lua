-- Removes a delayed task that has a workflow tag.
-- KEYS: the queue's own delayed tasks, and those of ended.lua.
-- ARGV: its member, its id, its tag.
-- Returns whether it was there.
if not redis.call('ZSCORE', KEYS[1], ARGV[1]) then return 0 end
task_ended(ARGV[2], 'cancelled', ARGV[3])
finish_ended()
return redis.call('ZREM', KEYS[1], ARGV[1])

-- Removes a delayed task that has a workflow tag.
-- KEYS: the queue's own delayed tasks, and the queue's keys.
-- ARGV: its member, its id, its tag.
-- Returns whether it was there.
--#include "../includes/ended.lua"

local delayed = KEYS[1]
local member, task_id, tag = unpack(ARGV, 1, 3)

if not redis.call('ZSCORE', delayed, member) then return 0 end
task_ended(task_id, 'cancelled', tag)
finish_ended()
return redis.call('ZREM', delayed, member)

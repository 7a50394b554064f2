-- Indexes an entry, unless it is gone.
-- KEYS: stream, its index.
-- ARGV: the task's id, the entry's id.
--#include "../includes/index.lua"

local stream, index = KEYS[1], KEYS[2]
local task_id, entry_id = ARGV[1], ARGV[2]

if redis.call('XRANGE', stream, entry_id, entry_id)[1] then index_entries(index, stream, {task_id, entry_id}) end

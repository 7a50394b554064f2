-- Adds the number of waiting and limited tasks to the history, and deletes the acknowledged entries that counting finds.
-- KEYS: history, stream, limits.
-- ARGV: whether it may delete those (1 or 0), and the further arguments of `backlog`.
-- Returns the number of seconds until the next minute.
--#include "../includes/fence.lua"
--#include "history.lua"
--#include "backlog.lua"

local history, stream, limits_key = unpack(KEYS, 1, 3)
local may_delete = ARGV[1] == '1'

local counts = backlog(stream, unpack(ARGV, 2))
if counts and may_delete then call_in_parts('XDEL', stream, counts.undeleted) end
local depth = counts and counts.open - counts.pending + counts.returned or 0
local limits = redis.call('HGETALL', limits_key)
for i = 2, #limits, 2 do depth = depth + (string.match(limits[i], '"waiting":(%d+)') or 0) end
return add_to_history(history, 0, 0, depth)

-- Adds the number of waiting and limited tasks to the history, and deletes the acknowledged entries that counting finds.
-- KEYS: those of `fence`; then history, stream, limits.
-- ARGV: those of `fence`; then whether it may delete those (1 or 0), and the further arguments of `backlog`.
-- Returns the number of seconds until the next minute.
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"
--#include "../limits/limit_record.lua"
--#include "backlog.lua"
--#include "history.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local history, stream, limits_key = unpack(KEYS, 3, 5)
local may_delete = ARGV[4] == '1'
local group, deletes, most_bytes, returned_to, unknown_prefix = ARGV[5], ARGV[6] == '1', tonumber(ARGV[7]), ARGV[8], ARGV[9]

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local counts = backlog(stream, group, deletes, most_bytes, returned_to, unknown_prefix)
if counts and may_delete then call_in_parts('XDEL', stream, counts.undeleted) end
local depth = counts and counts.open - counts.pending + counts.returned or 0
local limits = redis.call('HGETALL', limits_key)
for i = 2, #limits, 2 do depth = depth + waiting_in_limit(limits[i]) end
return add_to_history(history, 0, 0, depth)

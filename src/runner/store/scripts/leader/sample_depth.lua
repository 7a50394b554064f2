-- Adds the number of waiting and limited tasks to the history.
-- KEYS[3..]: history, stream, limits.
-- ARGV[3..]: those of backlog.lua.
-- Returns the number of seconds until the next minute.
if not leads() then return redis.status_reply('NOTLEADER') end
local counts = backlog({KEYS[4]}, {unpack(ARGV, 3)})
local open, pending, returned = counts[1], counts[2], counts[6] or 0
local depth, limits = open - pending + returned, redis.call('HGETALL', KEYS[5])
for i = 2, #limits, 2 do depth = depth + (string.match(limits[i], '"waiting":(%d+)') or 0) end
return add_to_history(KEYS[3], 0, 0, depth)

-- Adds the number of waiting tasks to the history.
-- KEYS[3..]: stream, history.
-- ARGV[3..]: those of backlog.lua.
-- Returns the number of seconds until the next minute.
if not leads() then return redis.status_reply('NOTLEADER') end
local counts = backlog({KEYS[3]}, {unpack(ARGV, 3)})
local open, pending, returned = counts[1], counts[2], counts[6] or 0
return add_to_history(KEYS[4], 0, 0, open - pending + returned)

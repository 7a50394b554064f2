-- Finds how long a key has waited in the stream, although each new task has replaced its entry.
-- KEYS: the lanes of the queue's limits.
-- ARGV: the key's lane, and the id of the last entry that was delivered.
-- Returns the time in ms, or nil if the lane has no `place` that the group has yet to reach.
--#include "../../../lua/time.lua"
--#include "../includes/ids.lua"

local lanes, name, delivered = KEYS[1], ARGV[1], ARGV[2]

-- `place` is the eleventh value of the record; see limits/encoding.lua.
local place = string.match(redis.call('HGET', lanes, name) or '', '^' .. string.rep('%S* ', 10) .. '(%d+%-%d+)')
return place and is_before(delivered, place) and math.max(server_millis() - string.match(place, '^%d+'), 0)

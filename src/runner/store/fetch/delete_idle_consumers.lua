-- Deletes consumers that have no pending entries and have been idle for long.
-- KEYS: stream.
-- ARGV: group, idle time in ms.
-- Returns how many were deleted.
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"

local stream = KEYS[1]
local group, longest_idle = ARGV[1], ARGV[2]

local consumers = redis.pcall('XINFO', 'CONSUMERS', stream, group)
-- The stream or the group may not exist yet.
if consumers.err then return 0 end
local deleted = 0
for _, info in ipairs(consumers) do
  local consumer = to_map(info)
  if consumer.pending == 0 and consumer.idle > tonumber(longest_idle) then
    redis.call('XGROUP', 'DELCONSUMER', stream, group, consumer.name)
    deleted = deleted + 1
  end
end
return deleted

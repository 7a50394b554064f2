-- Deletes consumers that have no pending entries and have been idle for long.
-- KEYS: those of `fence`; then stream.
-- ARGV: those of `fence`; then group, idle time in ms.
-- Returns how many were deleted.
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local stream = KEYS[3]
local group, longest_idle = ARGV[4], tonumber(ARGV[5])

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local consumers = redis.pcall('XINFO', 'CONSUMERS', stream, group)
-- The stream or the group may not exist yet.
if consumers.err then return 0 end
local deleted = 0
for _, info in ipairs(consumers) do
  local consumer = to_map(info)
  if consumer.pending == 0 and consumer.idle > longest_idle then
    redis.call('XGROUP', 'DELCONSUMER', stream, group, consumer.name)
    deleted = deleted + 1
  end
end
return deleted

-- Notes the time of a purge that has left tasks with instances, as the idle time of a consumer without entries.
-- KEYS: stream.
-- ARGV: group, that consumer.
--#include "../includes/lists.lua"
--#include "../includes/streams.lua"

local key = KEYS[1]
local group, purged = ARGV[1], ARGV[2]

local stream = queue_stream(key, group)
for _, info in ipairs(stream.has_group and redis.call('XINFO', 'CONSUMERS', key, group) or {}) do
  local consumer = to_map(info)
  if consumer.pending > 0 and stream.state(consumer.name) == 'running' then
    -- The deletion resets the idle time, and lets a server that is out of memory accept the next command.
    redis.call('XGROUP', 'DELCONSUMER', key, group, purged)
    return redis.call('XGROUP', 'CREATECONSUMER', key, group, purged)
  end
end
return 0

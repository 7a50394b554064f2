-- Pauses or resumes a queue. The key exists while it is paused, and holds the start of the pause in Unix ms.
-- KEYS: paused.
-- ARGV: 'pause' or 'resume', channel.
-- Returns whether anything has changed.
--#include "../../../lua/time.lua"

local paused = KEYS[1]
local action, channel = ARGV[1], ARGV[2]

local since, now = redis.call('GET', paused), server_millis()
-- After a script's first write, a server that is out of memory lets it finish.
if not since or action == 'resume' then redis.call('DEL', paused) end
if not since and action == 'pause' then
  redis.call('SET', paused, digits(now))
end
-- If the user may not publish, the instances notice at their next poll.
redis.pcall('PUBLISH', channel, '')
return (not since) == (action == 'pause')

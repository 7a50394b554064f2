-- Pauses or resumes a queue. The key exists while it is paused, and holds the start of the pause in Unix ms.
-- KEYS: paused.
-- ARGV: 'pause' or 'resume', channel.
-- Returns whether anything has changed.
local since, time = redis.call('GET', KEYS[1]), redis.call('TIME')
-- After a script's first write, a server that is out of memory lets it finish.
if not since or ARGV[1] == 'resume' then redis.call('DEL', KEYS[1]) end
if not since and ARGV[1] == 'pause' then
  redis.call('SET', KEYS[1], string.format('%.0f', time[1] * 1000 + math.floor(time[2] / 1000)))
end
-- If the user may not publish, the instances notice at their next poll.
redis.pcall('PUBLISH', ARGV[2], '')
return (not since) == (ARGV[1] == 'pause')

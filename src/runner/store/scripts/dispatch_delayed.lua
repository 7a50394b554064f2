-- Adds a delayed task whose id begins with its due time, and notifies the leader.
-- KEYS: delayed tasks.
-- ARGV: 'at' or 'after', Unix time or delay in µs, the entry from the rest of its id to its time, the remainder, channel.
-- Returns the due time in µs.
local due = tonumber(ARGV[2])
if ARGV[1] == 'after' then
  local time = redis.call('TIME')
  due = due + time[1] * 1000000 + time[2]
end
local ms, fraction = (due - math.fmod(due, 1000)) / 1000, math.fmod(due, 1000000)
local seconds = (due - fraction) / 1000000
local score = string.format('%.0f.%06d', seconds, fraction)
local head = string.format('{"id":"%08x-%04x-8%03x-', math.floor(ms / 65536), ms % 65536, fraction % 1000)
redis.call('ZADD', KEYS[1], score, head .. ARGV[3] .. string.format('%.0f', seconds + math.min(fraction, 1)) .. ARGV[4])
-- If the user may not publish, the leader finds the task at its next poll.
redis.pcall('PUBLISH', ARGV[5], score)
return string.format('%.0f', due)

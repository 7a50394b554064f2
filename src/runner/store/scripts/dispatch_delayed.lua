-- Adds a delayed task whose id begins with its due time, and notifies the leader.
-- KEYS: delayed tasks.
-- ARGV: 'at' or 'after', Unix time or delay in µs, the entry from the rest of its id to its time, the remainder, channel,
-- whether that channel wakes the chores of all queues (1 or 0).
-- Returns the due time in µs.
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local due = ARGV[2] + (ARGV[1] == 'after' and now or 0)
local ms, fraction = (due - math.fmod(due, 1000)) / 1000, math.fmod(due, 1000000)
local seconds = (due - fraction) / 1000000
local score = string.format('%.0f.%06d', seconds, fraction)
local head = string.format('{"id":"%08x-%04x-8%03x-', math.floor(ms / 65536), ms % 65536, fraction % 1000)
redis.call('ZADD', KEYS[1], score, head .. ARGV[3] .. string.format('%.0f', seconds + math.min(fraction, 1)) .. ARGV[4])
-- Without a notification the leader finds the task at its next poll, which is soon enough for one that is due in 10 s.
if ARGV[6] == '0' or due - now < 10000000 then redis.pcall('PUBLISH', ARGV[5], score) end
return string.format('%.0f', due)

-- Adds a delayed task whose id begins with its due time, and notifies the leader.
-- KEYS: delayed tasks.
-- ARGV: 'at' or 'after', Unix time or delay in µs, the entry from the rest of its id to its time, the remainder, channel,
-- whether that channel wakes the chores of all queues (1 or 0).
-- Returns the due time in µs.
--#include "../../../lua/time.lua"

local delayed = KEYS[1]
local mode, micros, before_time, after_time, channel, wakes_all = unpack(ARGV, 1, 6)

local now = server_micros()
local due = micros + (mode == 'after' and now or 0)
local ms, fraction = (due - math.fmod(due, 1000)) / 1000, math.fmod(due, 1000000)
local seconds = (due - fraction) / 1000000
local score = string.format('%.0f.%06d', seconds, fraction)
local head = string.format('{"id":"%08x-%04x-8%03x-', math.floor(ms / 65536), ms % 65536, fraction % 1000)
redis.call('ZADD', delayed, score, head .. before_time .. digits(seconds + math.min(fraction, 1)) .. after_time)
-- Without a notification the leader finds the task at its next poll, which is soon enough for one that is due in 10 s.
if wakes_all == '0' or due - now < 10000000 then redis.pcall('PUBLISH', channel, score) end
return digits(due)

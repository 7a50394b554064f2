-- Adds a delayed task whose id begins with its due time, and notifies the leader.
-- KEYS: delayed tasks, and any idempotency keys.
-- ARGV: 'at' or 'after', Unix time or delay in µs, the entry from the rest of its id to its time, the remainder, channel,
-- whether that channel wakes the chores of all queues (1 or 0), the idempotency key's window in ms.
-- Returns its id.
--#include "../../../lua/time.lua"
--#include "../dispatch/idempotency.lua"
--#include "add.lua"

local delayed, sent_keys = KEYS[1], {KEYS[2], KEYS[3]}
local mode, micros, before_time, after_time, channel, wakes_all, window = unpack(ARGV, 1, 7)

local idempotency = open_idempotency(sent_keys, window)
local first_id = idempotency.first_id(1)
if first_id then return first_id end
local now = server_micros()
local due = micros + (mode == 'after' and now or 0)
local score, id = add_delayed(delayed, now, due, before_time, after_time)
idempotency.remember(1, id)
idempotency.commit()
-- Without a notification the leader finds the task at its next poll, which is soon enough for one that is due in 10 s.
if wakes_all == '0' or due - now < 10000000 then redis.pcall('PUBLISH', channel, score) end
return id

-- Adds delayed tasks whose ids begin with their due time, and notifies the leader.
-- KEYS: delayed tasks, and any idempotency keys.
-- ARGV: 'at' or 'after', Unix time or delay in µs, channel, whether that channel wakes the chores of all queues (1 or 0),
-- the idempotency keys' window in ms; then for each task, its entry from the rest of its id to its time, and the remainder.
-- Returns their ids.
--#include "../../../lua/time.lua"
--#include "../dispatch/idempotency.lua"
--#include "../includes/lists.lua"
--#include "add.lua"

local delayed, sent_keys = KEYS[1], slice(KEYS, 2)
local mode, micros, channel, wakes_all, window = ARGV[1], tonumber(ARGV[2]), ARGV[3], ARGV[4] == '1', ARGV[5]
local parts = slice(ARGV, 6)

local count = math.floor(#parts / 2)
local idempotency = open_idempotency(sent_keys, window)
-- A key of the wrong type must fail the script before it has added a task.
for i = 2, count do idempotency.first_id(i) end
local now = server_micros()
local function due_time(dispatched_at) return micros + (mode == 'after' and dispatched_at or 0) end

local ids, score = {}, nil
for i = 1, count do
  ids[i] = idempotency.first_id(i)
  if not ids[i] then
    -- Each task gets a µs of its own, which keeps their order. Adding one takes longer, so none is in the future.
    local dispatched_at = now + i - 1
    score, ids[i] = add_delayed(delayed, dispatched_at, due_time(dispatched_at), parts[2 * i - 1], parts[2 * i])
    idempotency.remember(i, ids[i])
  end
end
idempotency.commit()

-- Without a notification the leader finds the tasks at its next poll, which is soon enough for those that are due in 10 s.
if score and (not wakes_all or due_time(now) - now < 10000000) then redis.pcall('PUBLISH', channel, score) end
return ids

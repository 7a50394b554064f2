-- Publishes a decision about the capacity.
-- KEYS: those of `fence`; then capacity.
-- ARGV: those of `fence`; then sequence, workers (or 'none': each instance runs its configured number), channel.
-- Returns 1, or 0 if this leader has already published this decision or a later one.
--#include "../includes/fence.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local capacity = KEYS[3]
local new_sequence, workers, channel = unpack(ARGV, 4, 6)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local stored = redis.call('HMGET', capacity, 'token', 'sequence', 'workers')
-- Another token is an earlier leader's, or was written by hand: after a later leader's write the fence fails.
local sequence = stored[1] == fence.token and tonumber(stored[2] or nil)
if sequence and sequence >= tonumber(new_sequence) then return 0 end
-- There is no earlier decision to withdraw.
if workers == 'none' and (not stored[3] or stored[3] == 'none') then return 1 end
redis.call('HSET', capacity, 'token', fence.token, 'sequence', new_sequence, 'workers', workers)
-- If the user may not publish, the instances find the decision at their next look.
redis.pcall('PUBLISH', channel, fence.token .. ' ' .. new_sequence .. ' ' .. workers)
return 1

-- Removes a delivered batch from the outbox.
-- KEYS: those of `fence`; then outbox.
-- ARGV: those of `fence`; then the batch's number.
--#include "../includes/fence.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local outbox = KEYS[3]
local number = ARGV[4]

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

if redis.call('HGET', outbox, 'number') == number then redis.call('HDEL', outbox, 'batch', 'count') end

-- Removes a delivered batch from the outbox.
-- KEYS: outbox.
-- ARGV: the batch's number.
--#include "../includes/fence.lua"

local outbox = KEYS[1]
local number = ARGV[1]

if redis.call('HGET', outbox, 'number') == number then redis.call('HDEL', outbox, 'batch', 'count') end

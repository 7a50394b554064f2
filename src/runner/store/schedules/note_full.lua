-- Records in the term key when the leader has last found a server out of memory.
-- KEYS: those of `fence`, which checks the lease.
-- ARGV: those of `fence`; then the field, and the time in Unix ms.
-- Returns 1.
--#include "../includes/fence.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local term, field, now = KEYS[2], ARGV[4], ARGV[5]

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end
redis.call('HSET', term, field, now)
return 1

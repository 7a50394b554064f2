-- Registers queues, and notifies the leader if one of them is new.
-- KEYS: registry.
-- ARGV: the queues, channel.
-- Returns the time and the registry, which is empty for a user who may only dispatch.
--#include "register_queues.lua"

local registry = KEYS[1]
local queues, channel = ARGV[1], ARGV[2]

if redis.acl_check_cmd and not redis.acl_check_cmd('HSET', registry, '', '') then return {'0', {}} end
return register_queues(registry, queues, channel)

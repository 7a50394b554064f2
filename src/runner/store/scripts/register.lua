-- Registers queues, and notifies the leader if one of them is new.
-- KEYS: registry.
-- ARGV: the queues, channel.
-- Returns the time and the registry, which is empty for a user who may only dispatch.
if redis.acl_check_cmd and not redis.acl_check_cmd('HSET', KEYS[1], '', '') then return {'0', {}} end
return register_queues(KEYS[1], ARGV[1], ARGV[2])

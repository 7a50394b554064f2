-- Returns whether the user may pass these keys to a script. Before Redis 7, it cannot tell, and returns 1.
-- ARGV: the keys.
return (not redis.acl_check_cmd or redis.acl_check_cmd('EVAL', '', #ARGV, unpack(ARGV))) and 1 or 0

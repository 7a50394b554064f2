-- Takes a unique lock by itself, on a cluster.
-- KEYS: the lock's shared and scoped key.
-- ARGV: value, ms, whether to take it even if the server is out of memory (1 or 0).
-- Returns nil if another task holds it. Otherwise the key, and 1 if an earlier attempt had taken it.
-- After a script's first write, a server that is out of memory lets it finish.
if ARGV[3] == '1' and redis.call('EXISTS', KEYS[2]) == 0 then redis.call('DEL', KEYS[2]) end
local lock, is_own = choose_lock(KEYS[1], KEYS[2], ARGV[1])
if not lock then return nil end
return redis.call('SET', lock, ARGV[1], is_own and 'XX' or 'NX', 'PX', ARGV[2]) and {lock, is_own and 1 or 0}

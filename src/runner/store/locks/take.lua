-- Takes a unique lock by itself: on a cluster, or for a task that is in the stream already.
-- KEYS: the lock's shared and scoped key.
-- ARGV: value, ms, whether to take it even if the server is out of memory (1 or 0), and optionally 1 to leave a free lock alone.
-- Returns nil if another task holds it. Otherwise the key, and 1 if an earlier attempt had taken it.
--#include "rules.lua"

local shared_lock, scoped_lock = KEYS[1], KEYS[2]
local lock_value, lasts, ignores_memory = ARGV[1], ARGV[2], ARGV[3] == '1'
local must_be_own = ARGV[4] == '1'

-- After a script's first write, a server that is out of memory lets it finish.
if ignores_memory and redis.pcall('EXISTS', scoped_lock) == 0 then redis.pcall('DEL', scoped_lock) end
local lock, is_own = choose_lock(shared_lock, scoped_lock, lock_value)
if not lock or must_be_own and not is_own then return nil end
return redis.call('SET', lock, lock_value, is_own and 'XX' or 'NX', 'PX', lasts) and {lock, is_own and 1 or 0}

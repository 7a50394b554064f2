-- Adds the message of a unique task, unless another task holds the lock.
-- KEYS: the lock's shared and scoped key, stream.
-- ARGV: value of the lock, ms, message, the entry's further fields and values.
-- Returns the entry's id, or nil if the lock is held.
local lock = choose_lock(KEYS[1], KEYS[2], ARGV[1])
if not lock or not redis.call('SET', lock, ARGV[1], 'NX', 'PX', ARGV[2]) then return nil end
local message = lock == KEYS[1] and ARGV[3] or with_lock(ARGV[3], lock)
local added = redis.pcall('XADD', KEYS[3], '*', 'payload', message, unpack(ARGV, 4))
-- No task was added, so none would release the lock.
if type(added) == 'table' and added.err then redis.call('DEL', lock) end
return added

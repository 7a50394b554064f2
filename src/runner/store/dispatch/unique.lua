-- Adds the message of a unique task, unless another task holds the lock.
-- KEYS: the lock's shared and scoped key, stream.
-- ARGV: value of the lock, ms, message, the entry's further fields and values.
-- Returns the entry's id, or nil if the lock is held.
--#include "../locks/rules.lua"

local shared_lock, scoped_lock, stream = unpack(KEYS, 1, 3)
local lock_value, lasts, sent_message = unpack(ARGV, 1, 3)

local lock = choose_lock(shared_lock, scoped_lock, lock_value)
if not lock or not redis.call('SET', lock, lock_value, 'NX', 'PX', lasts) then return nil end
local message = lock == shared_lock and sent_message or with_lock(sent_message, lock)
local added = redis.pcall('XADD', stream, '*', 'payload', message, unpack(ARGV, 4))
-- No task was added, so none would release the lock.
if type(added) == 'table' and added.err then redis.call('DEL', lock) end
return added

-- Notes in a queue's history that its pause has just ended: the field `resumed` has the time, in Unix ms.
-- KEYS: history.
--#include "../../../lua/time.lua"

local history = KEYS[1]

redis.call('HSET', history, 'resumed', digits(server_millis()))
redis.call('PEXPIRE', history, '86400000')

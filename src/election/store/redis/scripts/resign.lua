-- Asks the leader to step down. It reads the request with its next renewal. A Go instance has no token and reads none.
-- KEYS: lease, term.
--#include "prelude.lua"

local refused = check_write()
if refused then return refused end

local holder = redis.call('GET', lease)
if not holder then return {'vacant'} end
local answer = held(holder)
if answer[4] ~= '' then redis.call('HSET', term_key, 'resign', answer[4]) end
return answer

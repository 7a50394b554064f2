-- Reads the server's time, and the last run that was recorded.
-- KEYS: lease, term.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"

local lease, term_key = unpack(KEYS)

-- A replica may not have heard of the last run yet.
local refused = check_write(term_key)
if refused then return refused end

local now = server_micros()
local run = redis.call('HMGET', term_key, 'run', 'run_by')
return {'run', digits(now), run[1] or nil, run[2] or nil}

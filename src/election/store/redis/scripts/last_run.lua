-- Reads the server's time, and the last run that was recorded. KEYS: lease, term.
--#include "prelude.lua"

-- A replica may not have heard of the last run yet.
local refused = check_write()
if refused then return refused end

local now = server_micros()
local run = redis.call('HMGET', term_key, 'run', 'run_by')
return {'run', digits(now), run[1] or nil, run[2] or nil}

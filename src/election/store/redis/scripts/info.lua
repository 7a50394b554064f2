-- Returns the server's INFO, or an empty string without the right to it. A cluster redirects a script, but not INFO.
-- KEYS: any key of that server.
--#include "includes/replicas.lua"

local info = redis.pcall('INFO')
return type(info) == 'string' and with_real_replicas(info) or ''

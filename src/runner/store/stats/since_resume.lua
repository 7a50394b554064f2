-- Returns the ms since a queue's last pause has ended, if its history has that; see note_resume.lua.
-- KEYS: history.
--#include "../../../lua/time.lua"

local history = KEYS[1]

local resumed = redis.pcall('HGET', history, 'resumed')
local resumed_ms = type(resumed) == 'string' and tonumber(resumed)
return resumed_ms and math.max(math.floor(server_millis() - resumed_ms), 0)

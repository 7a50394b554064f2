-- Returns the server's time in ms, and all fields of the schedules.
-- KEYS: schedules.
--#include "../../../lua/time.lua"

local schedules = KEYS[1]

return {server_millis(), redis.call('HGETALL', schedules)}

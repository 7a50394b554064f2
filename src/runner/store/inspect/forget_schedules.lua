-- Deletes a queue's declared schedules, unless it has stored ones, which a leader finds only through the same key.
-- KEYS: schedules.
-- Returns 1, or 0 if there are stored ones.
--#include "../schedules/fields.lua"

local schedules = KEYS[1]

local has_stored = redis.pcall('HMGET', schedules, MARKER_FIELD)[1]
if has_stored then return 0 end
redis.call('DEL', schedules)
return 1

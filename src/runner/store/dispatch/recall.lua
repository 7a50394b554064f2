-- Looks up a task's idempotency keys.
-- KEYS: all three.
-- Returns the id of its first task, or nil.
--#include "idempotency.lua"

local keys = {KEYS[1], KEYS[2], KEYS[3]}

return open_idempotency(keys).first_id(1)

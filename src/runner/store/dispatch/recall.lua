-- Looks up an idempotency key.
-- KEYS: that key.
-- Returns the id of its first task, or nil.
--#include "idempotency.lua"

local key = KEYS[1]

return open_idempotency({key}).first_id(1)

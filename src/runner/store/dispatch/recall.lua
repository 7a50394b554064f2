-- Looks up an idempotency key.
-- Returns the id of its first task, or nil.
--#include "idempotency.lua"

return idempotency.first_id(1)

-- Returns the server's time in ms, and the registry.
-- KEYS: registry.
--#include "register_queues.lua"

local registry = KEYS[1]

return register_queues(registry, '[]')

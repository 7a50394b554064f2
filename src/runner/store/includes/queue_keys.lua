--#include "take_keys.lua"
-- The keys of the limits come last, so they are taken first.
--#include "../limits/keys.lua"

-- The keys that `QueueKeys::eval_ending` adds after a script's own, followed by those of the limits.
local queue_keys = take_keys({'stream', 'cancelled', 'records', 'expiries', 'outbox'})

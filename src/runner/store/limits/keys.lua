--#include "../includes/take_keys.lua"

-- The keys that `QueueKeys::eval_limits` adds after a script's own.
local limit_keys = take_keys({'limits', 'lanes', 'tasks', 'held', 'timers', 'checks'})

-- The keys that `QueueKeys::eval_limits` adds after a script's own. They are taken off KEYS.
local limit_keys = {}
for _, name in ipairs({'checks', 'timers', 'held', 'tasks', 'lanes', 'limits'}) do limit_keys[name] = table.remove(KEYS) end

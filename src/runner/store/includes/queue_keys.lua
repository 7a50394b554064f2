-- The keys and arguments that `QueueStore::eval_ending` adds to a script's own. They are taken off KEYS and ARGV, after
-- those of these two includes.
--#include "../limits/keys.lua"
--#include "append.lua"

local queue_keys = {}
for _, name in ipairs({
  'retries_index', 'retries', 'workflow_delayed', 'ended_locks', 'outbox', 'expiries', 'records', 'cancelled', 'index', 'stream',
}) do
  queue_keys[name] = table.remove(KEYS)
end
-- `results` is a JSON object with the ms for which each task's result is kept, or empty.
local queue_options = {group = table.remove(ARGV, 1), deletes = table.remove(ARGV, 1) == '1', results = table.remove(ARGV, 1)}

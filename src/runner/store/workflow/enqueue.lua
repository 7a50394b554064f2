--#include "../coalesce/rules.lua"
--#include "../includes/queue_keys.lua"
--#include "../limits/opened.lua"

-- Adds a follow-up or a final task to this queue, and returns its id. `task` is a list of its fields, and then its lanes,
-- which are empty unless it has limits.
local function enqueue(task)
  local lanes = table.remove(task)
  if lanes == '' then return append(queue_keys.stream, unpack(task)) end
  opened_limits = opened_limits or open_limits(queue_keys.stream)
  return coalescing.add(opened_limits, task, lanes, nil, true)
end

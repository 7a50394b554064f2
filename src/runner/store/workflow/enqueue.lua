--#include "../includes/append.lua"
--#include "../limits/opened.lua"

-- Adds a follow-up or a final task to this queue, and returns its id. `task` is a list of its fields, and then its lanes,
-- which are empty unless it has limits. `coalescing` is needed if it may coalesce. A task with limits can bring its `id`.
local function enqueue(queue, task, coalescing, id)
  local lanes = table.remove(task)
  if lanes == '' then return append(queue, next_id(queue), unpack(task)) end
  return (coalescing or limits_of(queue)).add(task, lanes, id)
end

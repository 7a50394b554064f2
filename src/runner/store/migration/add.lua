--#include "../dead/letters.lua"
--#include "../includes/append.lua"

-- Adds a batch to the group's own queue. If the server refuses any item, it refuses the first.
local function add_items(kind, target, items, seed)
  local queue = {stream = target, seed = seed}
  for _, item in ipairs(items) do
    if kind == 'retries' then
      redis.call('ZADD', target, item[2], item[1])
    elseif kind == 'tasks' then
      append(queue, next_id(queue), unpack(item))
    else
      add_letter(target, item)
    end
  end
end

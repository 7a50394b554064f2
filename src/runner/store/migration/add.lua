--#include "../includes/append.lua"

-- Adds a batch to the group's own queue. If the server refuses any item, it refuses the first.
local function add_items(kind, target, items)
  for _, item in ipairs(items) do
    if kind == 'retries' then
      redis.call('ZADD', target, item[2], item[1])
    elseif kind == 'tasks' then
      append(target, unpack(item))
    else
      redis.call('XADD', target, '*', unpack(item))
    end
  end
end

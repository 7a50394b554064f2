--#include "../../../lua/time.lua"
--#include "../coalesce/rules.lua"
--#include "../delayed/add.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../limits/opened.lua"
--#include "enqueue.lua"
--#include "tags.lua"

-- The follow-ups that a script adds. It passes them to `endings.commit`, which writes them.
local function open_follow_ups(queue, endings)
  local self, parts, uses_outbox, workflow, coalescing = {}, {}, false, endings.workflow(), nil
  workflow.check()
  check_access(queue.workflow_delayed, 'ZADD')

  local function check(text)
    coalescing = coalescing or may_coalesce(text) and open_coalescing(queue, endings, true)
  end

  -- Adds a list of follow-ups, which may still be packed. Each has what `enqueue` takes, and if it has to go through the
  -- outbox, also its queue and its lock. A delayed one has its delay in µs, and what `add_delayed` takes.
  function self.add(part, tag)
    if type(part) == 'string' then check(part) end
    for _, follow_up in ipairs(type(part) == 'table' and part or {}) do
      local task = follow_up[1]
      if type(task) == 'table' and not follow_up[2] then check(task[#task]) end
    end
    push_pair(parts, part, tag)
  end

  -- Adds those of a task that has succeeded, and counts them in its batch. `list` has their number, and then the parts.
  function self.add_all(list, tag)
    local _, counts = workflow.parse(tag)
    if counts then counts.added = (counts.added or 0) + list[1] end
    for i = 2, #list do self.add(list[i], tag) end
  end

  -- Only one packed part is in memory at a time. Redis 6.2 hashes just a sample of a long string, and so compares each new
  -- one with all similar ones that it has.
  local function each(visit)
    for i = 1, #parts, 2 do
      local part, tag = parts[i], parts[i + 1]
      local is_packed = type(part) == 'string'
      for _, follow_up in ipairs(is_packed and cmsgpack.unpack(part) or part) do visit(follow_up, tag) end
      if is_packed then
        flush_limits(queue)
        collectgarbage()
      end
    end
  end

  -- Writes those that stay in this queue.
  function self.enqueue()
    local delayed_at = 0
    each(function(follow_up)
      if type(follow_up[1]) == 'string' then
        -- Each later than the one before, so that those with the same delay keep their order.
        delayed_at = math.max(server_micros(), delayed_at + 1)
        add_delayed(queue.workflow_delayed, delayed_at, delayed_at + follow_up[1], follow_up[2], follow_up[3])
      elseif follow_up[2] then
        uses_outbox = true
      else
        enqueue(queue, follow_up[1], coalescing)
      end
    end)
    if delayed_at > 0 then redis.pcall('PUBLISH', 'taskrunner:' .. queue.group .. ':workflow-delayed:wake', '') end
  end

  -- Writes the others to the outbox.
  function self.send()
    if not uses_outbox then return end
    each(function(follow_up, tag)
      local task, target, lock = unpack(follow_up)
      if target and type(task) == 'table' then workflow.outbox.add('task', target, task, batch_of(tag), lock) end
    end)
  end
  return self
end

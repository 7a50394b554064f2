--#include "../coalesce/rules.lua"
--#include "../delayed/add.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/lists.lua"
--#include "../limits/opened.lua"
--#include "enqueue.lua"
--#include "tags.lua"

-- The follow-ups that a script adds. It passes them to `endings.commit`, which writes them.
local function open_follow_ups(queue, endings)
  local self, parts, uses_outbox, workflow, coalescing = {}, {}, false, endings.workflow(), nil
  workflow.check()
  check_access(queue.workflow_delayed, 'ZADD')
  -- Each follow-up counts as dispatched 1 µs after the one before, so they keep their order in the stream, the delayed set and
  -- the outbox. The first comes after this time.
  local began_at = workflow.records.micros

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
    local time = began_at
    for i = 1, #parts, 2 do
      local part, tag = parts[i], parts[i + 1]
      local is_packed = type(part) == 'string'
      for _, follow_up in ipairs(is_packed and cmsgpack.unpack(part) or part) do
        time = time + 1
        visit(follow_up, time, tag)
      end
      if is_packed then
        flush_limits(queue)
        collectgarbage()
      end
    end
  end

  -- Writes those that stay in this queue.
  function self.enqueue()
    local has_delayed = false
    if coalescing then begin_ids(queue, began_at) end
    -- The batches' counts may take the outbox's first numbers.
    for _ in pairs(workflow.counts) do began_at = began_at + 1 end
    each(function(follow_up, time)
      if type(follow_up[1]) == 'string' then
        has_delayed = true
        add_delayed(queue.workflow_delayed, time, time + tonumber(follow_up[1]), follow_up[2], follow_up[3])
        if coalescing then begin_ids(queue, time + 1) end
      elseif follow_up[2] then
        uses_outbox = true
      else
        enqueue(queue, follow_up[1], coalescing)
      end
    end)
    if has_delayed then redis.pcall('PUBLISH', 'taskrunner:' .. queue.group .. ':workflow-delayed:wake', '') end
  end

  -- Writes the others to the outbox. Returns the numbers that it has reserved there for counts, by batch.
  function self.send()
    if not uses_outbox then return nil end
    -- The counts must arrive first, or a batch could learn that a follow-up has ended before it knows that it exists.
    local outbox, reserved = workflow.outbox, {}
    for id in pairs(workflow.counts) do
      if not workflow.batches.load(id) then reserved[id] = outbox.next_number() end
    end
    each(function(follow_up, time, tag)
      local task, target, lock = unpack(follow_up)
      if target and type(task) == 'table' then outbox.add('task', target, task, batch_of(tag), lock, nil, outbox.next_number(time)) end
    end)
    return reserved
  end
  return self
end

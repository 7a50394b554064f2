-- A *follow-up* is a task that another one dispatches when it succeeds. It is a list in one of three forms:
--   [task]                           'direct': it enters this queue at once
--   [task, queue, lock]              'outbox': it has to go through the outbox
--   [delay, before_time, after_time] 'delayed': its delay in µs as text, and the two parts that `add_delayed` takes
-- `task` is a list of field names and values, and then its *lanes*: a text that names its limits. The *outbox* has numbered
-- messages that are delivered later, in order. A *coalescing* task can replace an older one with the same key.
-- A *part* is a list of follow-ups, which may still be packed as MessagePack.
--#include "../coalesce/rules.lua"
--#include "../delayed/add.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/lists.lua"
--#include "../limits/lane_list.lua"
--#include "../limits/opened.lua"
--#include "enqueue.lua"
--#include "tags.lua"

-- Collects the follow-ups that a script adds. The script passes them to `endings.commit`, which writes them.
local function open_follow_ups(queue, endings)
  local workflow = endings.workflow()
  workflow.check()
  check_access(queue.workflow_delayed, 'ZADD')

  local self = {}
  local parts_and_tags = {}
  local uses_outbox = false
  local coalescing
  -- Each follow-up counts as dispatched 1 µs after the one before, so they keep their order in the stream, the delayed set and
  -- the outbox. The first comes after this time.
  local began_at = workflow.records.micros

  -- Returns a follow-up's form: 'delayed', 'outbox' or 'direct'.
  local function form_of(follow_up)
    local starts_with_delay = type(follow_up[1]) == 'string'
    if starts_with_delay then return 'delayed' end
    local target_queue = follow_up[2]
    if target_queue then return 'outbox' end
    return 'direct'
  end

  -- Sets up `coalescing` if `text`, a task's lanes or a packed part, may have a coalescing task. It is done this early because
  -- it checks permissions, which must fail before the first write. `true` asks for those checks.
  local function prepare_coalescing(text)
    if not coalescing and may_coalesce(text) then coalescing = open_coalescing(queue, endings, true) end
  end

  -- Adds a part. Its follow-ups belong to the batch that `tag` names, if any.
  function self.add(part, tag)
    push_pair(parts_and_tags, part, tag)
    local is_packed = type(part) == 'string'
    if is_packed then return prepare_coalescing(part) end

    for _, follow_up in ipairs(part) do
      if form_of(follow_up) == 'direct' then
        local task = follow_up[1]
        local lanes = task[#task]
        prepare_coalescing(lanes)
      end
    end
  end

  -- Adds the follow-ups of a task that has succeeded, and counts them in its batch. `list` has their number, and then the parts.
  function self.add_all(list, tag)
    local follow_up_count = list[1]
    local _, batch_counts = workflow.parse(tag)
    if batch_counts then batch_counts.added = (batch_counts.added or 0) + follow_up_count end
    for i = 2, #list do self.add(list[i], tag) end
  end

  -- Calls `visit` with each follow-up, the time of its dispatch in Unix µs, and its tag.
  local function for_each(visit)
    local time = began_at
    for i = 1, #parts_and_tags, 2 do
      local part, tag = parts_and_tags[i], parts_and_tags[i + 1]
      local is_packed = type(part) == 'string'
      for _, follow_up in ipairs(is_packed and cmsgpack.unpack(part) or part) do
        time = time + 1
        visit(follow_up, time, tag)
      end

      -- Frees this part's strings before the next part is unpacked, which requires the limits to write the tasks that they hold.
      -- Many similar long strings make Redis 6.2 slow: it hashes only a sample of each, and so has to compare them all.
      if is_packed then
        flush_limits(queue)
        collectgarbage()
      end
    end
  end

  -- Adds a delayed follow-up that was dispatched at `time` to its set.
  local function write_delayed(follow_up, time)
    local delay, before_time, after_time = unpack(follow_up)
    add_delayed(queue.workflow_delayed, time, time + tonumber(delay), before_time, after_time)
    -- A coalescing task's id tells its age, so the next ids have to be later than this dispatch.
    if coalescing then begin_ids(queue, time + 1) end
  end

  -- Writes the direct and the delayed follow-ups, and notes whether any is left for `send`.
  function self.enqueue()
    -- A coalescing task's id tells its age, so the new ids start at the time of the dispatch.
    if coalescing then begin_ids(queue, began_at) end
    -- A follow-up's time is also its number in the outbox. This leaves one earlier number free for each batch's counts.
    for _ in pairs(workflow.counts) do began_at = began_at + 1 end

    local has_delayed = false
    for_each(function(follow_up, time)
      local form = form_of(follow_up)
      if form == 'direct' then
        local task = follow_up[1]
        enqueue(queue, task, coalescing)
      elseif form == 'delayed' then
        write_delayed(follow_up, time)
        has_delayed = true
      else
        uses_outbox = true
      end
    end)
    if has_delayed then redis.pcall('PUBLISH', 'taskrunner:' .. queue.group .. ':workflow-delayed:wake', '') end
  end

  -- Writes the follow-ups that go through the outbox. Returns the numbers that it has reserved there for the counts of
  -- other queues' batches, by batch, or nil if it has written nothing.
  function self.send()
    if not uses_outbox then return nil end

    -- The counts must arrive first, or a batch could learn that a follow-up has ended before it knows that it exists.
    local reserved_numbers = {}
    for id in pairs(workflow.counts) do
      local is_in_this_queue = workflow.batches.load(id)
      if not is_in_this_queue then reserved_numbers[id] = workflow.outbox.next_number() end
    end

    for_each(function(follow_up, time, tag)
      if form_of(follow_up) ~= 'outbox' then return end
      local task, target, lock = unpack(follow_up)
      workflow.outbox.send_task(target, task, time, batch_of(tag), lock)
    end)
    return reserved_numbers
  end
  return self
end

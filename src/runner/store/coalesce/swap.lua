-- A shortcut for the dispatches to a busy key: a new task takes the place of one that waits, and from whose end nothing
-- follows. No count changes, and so few records do. The test `tasks::shortcuts` compares the result with the rules', and
-- lists the few cases in which they differ.
--
-- swap_plan.lua has the conditions, and this file the writes. The table `writes` collects the arguments of the commands
-- that all swaps share.
--
-- A key's *lane* has one permit, and other tasks wait in its *line*. The task with the permit has a *check*: a time at which
-- ../limits/repair.lua verifies that it still exists. It is the lane's *holder* if its entry id and its check are stored under
-- the lane's name. The *rules* are the general path, in rules.lua.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"
--#include "../limits/entries.lua"
--#include "../limits/lane_list.lua"
--#include "../limits/lane_record.lua"
--#include "../limits/scores.lua"
--#include "../limits/task_record.lua"
--#include "../stats/steps.lua"
--#include "debounce.lua"
--#include "swap_plan.lua"

-- Fails now if a write would, since Redis rolls nothing back. `last_swap` only supplies a record to write back unchanged.
local function check_swaps(queue, swaps, last_swap)
  -- This changes nothing. It comes first, so that a server that is out of memory refuses the tasks.
  redis.call('HSET', queue.lanes, last_swap.name, last_swap.stored)
  check_access(queue.tasks, 'HDEL')
  check_access(queue.stream, 'XDEL')
  for _, swap in pairs(swaps) do
    local moves_check = swap.is_in_stream and not has_holder(swap.lane)
    if moves_check then
      check_access(queue.checks, 'ZADD', 'ZREM')
      break
    end
  end
end

-- Appends a new task with the permit of one lane. Returns its id, which is also that of its entry.
local function append_holder(queue, fields, lane_name)
  local id = next_id(queue)
  local permit = pack_single_permit(id, ONE_AT_A_TIME, lane_name)
  local added = append_admitted(queue, id, id, stored_fields(id, fields), permit)
  if added == id then return id end
  -- The stream is ahead of the clock, so the permit names the wrong entry. The next id follows the stream's, and is accepted.
  redis.call('XDEL', queue.stream, added)
  return append_holder(queue, fields, lane_name)
end

-- Makes a new task the lane's holder, in place of the one in the stream. Returns its id.
local function swap_in_stream(queue, swap, fields, now, writes)
  local lane = swap.lane
  local old_id = lane.latest
  local id = append_holder(queue, fields, swap.name)
  if not has_holder(lane) then
    -- The old task had a check of its own, but a holder is checked under its lane's name.
    redis.call('ZADD', queue.checks, to_score(now + FIRST_CHECK), swap.name)
    redis.call('ZREM', queue.checks, old_id)
  end
  -- The index lists only entries whose id differs from their task's.
  local may_be_indexed = old_id ~= swap.entry
  if may_be_indexed then redis.pcall('ZREM', queue.index, index_member(old_id, swap.entry)) end

  lane.entry = id
  lane.latest = id
  -- The key keeps the position of the first entry that was replaced, or a busy key would never get its turn.
  lane.place = lane.place or swap.entry
  push_pair(writes.lanes, swap.name, encode_lane(lane, now))
  push_pair(writes.tasks, id, encode_new_admitted(swap.name))
  writes.replaced[#writes.replaced + 1] = old_id
  writes.deleted_entries[#writes.deleted_entries + 1] = swap.entry
  return id
end

-- Puts a new task into the lane's line, in place of the only one there, and extends the quiet time.
local function swap_in_line(swap, id, fields, now, writes)
  local lane = swap.lane
  local old_id = lane.first
  lane.first = id
  lane.last = id
  -- A new debounce starts now, and its longest wait counts from `held_since`.
  if not is_debouncing(lane) then lane.held_since = now end
  set_quiet_time(lane, now)

  push_pair(writes.lanes, swap.name, encode_lane(lane, now))
  push_pair(writes.tasks, id, encode_new_held_back(false, stored_fields(id, fields), swap.name))
  writes.replaced[#writes.replaced + 1] = old_id
end

-- Carries out a plan, and returns the tasks' ids. A task without a swap only gets an id, since a later one replaces it.
-- Each of the `tasks` is a list whose first item is its fields.
local function write_swaps(queue, tasks, plan)
  -- These lists are empty. Each nil reserves room for the usual single swap, since growing a list is slow.
  local writes = {tasks = {nil, nil}, lanes = {nil, nil}, replaced = {nil}, deleted_entries = {nil}}
  local ids = {nil}
  begin_ids(queue, plan.now)
  for i = 1, #tasks do
    local swap, fields = plan.swaps[i], tasks[i][1]
    if swap and swap.is_in_stream then
      ids[i] = swap_in_stream(queue, swap, fields, plan.now, writes)
    else
      ids[i] = next_id(queue)
      if i == 1 or i == #tasks then
        -- An empty entry reserves the id. Reserving the first and the last one reserves those in between.
        ids[i] = append(queue, ids[i], 'payload', '')
        table.insert(writes.deleted_entries, ids[i])
      end
      if swap then swap_in_line(swap, ids[i], fields, plan.now, writes) end
    end
  end

  local replaced = writes.replaced
  redis.call('HSET', queue.tasks, unpack(writes.tasks))
  redis.call('HSET', queue.lanes, unpack(writes.lanes))
  redis.call('HDEL', queue.tasks, unpack(replaced))
  redis.call('XDEL', queue.stream, unpack(writes.deleted_entries))
  return ids
end

-- Adds tasks of one name and with the same headers, and returns their ids. Returns nil, without a change, if any of them
-- needs the rules.
local function swap_tasks(queue, tasks)
  local plan = plan_swaps(queue, tasks, server_micros())
  if not plan then return nil end
  check_swaps(queue, plan.swaps, plan.swaps[#tasks])
  local ids = write_swaps(queue, tasks, plan)

  -- Each task has replaced one. The count only informs people, so it may fail.
  local second = math.floor(plan.now / 1000000)
  pcall(count_dropped, queue.history, 'replaced', plan.name_of_task, second, #tasks)
  return ids
end

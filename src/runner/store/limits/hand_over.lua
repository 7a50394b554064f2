-- A shortcut for the most common end of a limited task: the holder of a full lane passes its permit to the first task in the
-- line, its *successor*. Only the lane's record is rewritten. The test `tasks::shortcuts` compares the result with the rules',
-- and lists the few cases in which they differ.
--
-- A *hand-over* is a table with the lane's `name`, its `limit` and the `tail` of its record; the `holder` that has ended; the
-- `successor` with its `fields`, which are stored apart if it `is_large`; and the `next_in_line` after that. Tasks are given by
-- their ids.
--
-- A *lane* is one key of a limit, and tasks wait in its *line* for a permit. Its *holder* is the task that it admitted last,
-- whose entry the lane's record names. The *rules* are the general path, in rules.lua.
--#include "../includes/lists.lua"
--#include "entries.lua"
--#include "lane_list.lua"
--#include "lane_name.lua"
--#include "lane_record.lua"
--#include "task_record.lua"

-- Returns for each ended task a hand-over, still without what its successor's record says, or false if its lane needs the rules.
-- `names`, `entries` and `ids` are parallel lists, with the lane, the entry and the id of each task.
local function find_candidates(limits, names, entries, ids)
  -- The limit of the previous lane, which is usually that of the next one too.
  local limit_name, limit, prefix_when_full

  local function load_limit(lane_name)
    limit_name = limit_of_lane(lane_name)
    limit = limits.limit(limit_name)
    -- For a concurrency limit, `burst` is the number of permits.
    prefix_when_full = tail_prefix(limit.burst)
  end

  -- Takes a lane's name and its stored record, if it has one.
  local function candidate_for(name, stored, ended_entry, ended_id)
    if not stored then return false end
    -- A lane that this script has loaded may have changed.
    if limits.lanes[name] then return false end
    local holders_entry, first, tail = split_lane(stored)
    if holders_entry ~= ended_entry then return false end

    if not (limit and is_lane_of(name, limit_name)) then load_limit(name) end
    if limit.coalescing then return false end
    -- The end makes room for exactly one task only if the lane is exactly full, which it may not be after the limit has changed.
    if string.find(tail, prefix_when_full, 1, true) ~= 1 then return false end
    return {name = name, limit = limit, tail = tail, holder = ended_id, successor = first}
  end

  local stored_lanes = redis.call('HMGET', limits.keys.lanes, unpack(names))
  local candidates = {}
  for i = 1, #names do candidates[i] = candidate_for(names[i], stored_lanes[i], entries[i], ids[i]) end
  return candidates
end

-- Completes and returns the candidates whose successor needs no other permit, within the budget. It appends the `ids` of the other
-- ended tasks to `others`, and writes nothing to Redis.
local function plan_hand_overs(limits, candidates, ids, others)
  local successors = {}
  for i = 1, #ids do
    -- An empty id finds no record, as for a lane without a line.
    successors[i] = candidates[i] and candidates[i].successor or ''
  end

  local stored_successors = redis.call('HMGET', limits.keys.tasks, unpack(successors))
  local plan = {}
  local bytes_left = BUDGET_BYTES
  for i = 1, #ids do
    local fields, has_other_lanes, next_in_line = read_waiting_task(stored_successors[i])
    if fields and not has_other_lanes and bytes_left > 0 then
      local candidate = candidates[i]
      candidate.fields = fields
      candidate.next_in_line = next_in_line
      plan[#plan + 1] = candidate
      candidate.is_large = is_stored_apart(fields)
      if candidate.is_large then bytes_left = bytes_left - size_of_fields(fields) end
    else
      others[#others + 1] = ids[i]
    end
  end
  return plan
end

-- Appends each successor to the stream, makes it its lane's holder, and deletes the former holder's record.
local function write_hand_overs(limits, plan)
  local queue = limits.keys
  local lanes, deleted = {}, {}
  for i = 1, #plan do
    local step = plan[i]
    local limit, fields = step.limit, step.fields
    local entry = limits.entry_id()
    if step.is_large then
      fields = load_fields(queue.tasks, step.successor, fields)
      deleted[#deleted + 1] = apart_name(step.successor)
    end
    append_admitted(queue, entry, step.successor, fields, pack_single_permit(entry, limit.numbers, step.name))

    push_pair(lanes, step.name, join_lane(entry, step.next_in_line, step.successor, step.tail))
    deleted[#deleted + 1] = step.holder

    -- `limits.commit` saves these changes. False takes the lane off the set of lanes that have a line.
    if not step.next_in_line then limits.held[step.name] = false end
    limit.waiting = limit.waiting - 1
    -- `users` counts the records that need the limit, and the former holder's is deleted.
    limit.users = limit.users - 1
  end
  call_in_parts('HSET', queue.lanes, lanes)
  call_in_parts('HDEL', queue.tasks, deleted)
  limits.has_changed = #plan > 0
end

-- Takes three lists, with the lane, the entry and the id of each task that has ended. It passes on the permits that it can, and
-- appends the other tasks' ids to `others`, for the rules.
local function hand_over(limits, names, entries, ids, others)
  local candidates = find_candidates(limits, names, entries, ids)
  local plan = plan_hand_overs(limits, candidates, ids, others)
  write_hand_overs(limits, plan)
end

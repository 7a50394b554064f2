-- A shortcut for the most common end of a limited task: the holder of a full lane passes its permit to the first task in the
-- line, its *successor*. Only the lane's record is rewritten. The test `tasks::shortcuts` compares the result with the rules',
-- and lists the few cases in which they differ.
--
-- The *plan* has these lists, with one position for each task that has ended. A table for each task would take too long.
--   ids, entries, lanes    the ended task's id, its entry's id and its lane's name
--   limits, tails          that lane's limit, and the tail of its record
--   successors             the successor's id, or '' if the lane needs the rules
--   fields                 the successor's fields as its record has them, or nil if there is no hand-over
--   is_large               whether those fields are stored apart
--   next_in_line           the id of the task behind the successor, if any
--
-- A *lane* is one key of a limit, and tasks wait in its *line* for a permit. Its *holder* is the task that it admitted last,
-- whose entry the lane's record names. The *rules* are the general path, in rules.lua.
--#include "../includes/lists.lua"
--#include "entries.lua"
--#include "lane_list.lua"
--#include "lane_name.lua"
--#include "lane_record.lua"
--#include "task_record.lua"

-- Reads the lanes, and fills in the plan's `successors`, `limits` and `tails`.
local function plan_lanes(limits, plan)
  -- The limit of the previous lane, which is usually that of the next one too.
  local limit_name, limit, prefix_when_full

  local function load_limit(lane_name)
    limit_name = limit_of_lane(lane_name)
    limit = limits.limit(limit_name)
    -- For a concurrency limit, `burst` is the number of permits.
    prefix_when_full = tail_prefix(limit.burst)
  end

  -- Returns the first task in a lane's line and the tail of its `stored` record, or nil if the lane needs the rules.
  local function find_successor(name, stored, ended_entry)
    if not stored then return nil end
    -- A lane that this script has loaded may have changed.
    if limits.lanes[name] then return nil end
    local holders_entry, first, tail = split_lane(stored)
    if holders_entry ~= ended_entry then return nil end

    if not (limit and is_lane_of(name, limit_name)) then load_limit(name) end
    if limit.coalescing then return nil end
    -- The end makes room for exactly one task only if the lane is exactly full, which it may not be after the limit has changed.
    if string.find(tail, prefix_when_full, 1, true) ~= 1 then return nil end
    return first, tail
  end

  local stored_lanes = redis.call('HMGET', limits.keys.lanes, unpack(plan.lanes))
  for i = 1, #plan.lanes do
    local successor, tail = find_successor(plan.lanes[i], stored_lanes[i], plan.entries[i])
    plan.successors[i] = successor or ''
    plan.tails[i] = tail
    plan.limits[i] = limit
  end
end

-- Reads the successors, and fills in the plan's `fields` and `next_in_line`. One that needs further permits is left to the rules,
-- and so are those beyond the budget.
local function plan_successors(limits, plan)
  -- An empty id finds no record, and so no fields.
  local records = redis.call('HMGET', limits.keys.tasks, unpack(plan.successors))
  local bytes_left = BUDGET_BYTES
  for i = 1, #records do
    local fields, has_other_lanes, next_in_line = read_waiting_task(records[i])
    if not has_other_lanes and bytes_left > 0 then
      plan.fields[i] = fields
      plan.next_in_line[i] = next_in_line
      if is_stored_apart(fields) then
        plan.is_large[i] = true
        bytes_left = bytes_left - size_of_fields(fields)
      end
    end
  end
end

-- Appends each successor to the stream, makes it its lane's holder, and deletes the former holder's record. It appends the ids of
-- the ended tasks without a hand-over to `others`.
local function write_hand_overs(limits, plan, others)
  local queue = limits.keys
  local lanes, deleted = {}, {}
  for i = 1, #plan.ids do
    local fields = plan.fields[i]
    local has_successor = fields ~= nil
    if has_successor then
      local name, limit = plan.lanes[i], plan.limits[i]
      local successor, next_in_line = plan.successors[i], plan.next_in_line[i]
      local entry = limits.entry_id()
      if plan.is_large[i] then
        fields = load_fields(queue.tasks, successor, fields)
        deleted[#deleted + 1] = apart_name(successor)
      end
      append_admitted(queue, entry, successor, fields, pack_single_permit(entry, limit.numbers, name))
      push_pair(lanes, name, join_lane(entry, next_in_line, successor, plan.tails[i]))
      deleted[#deleted + 1] = plan.ids[i]

      -- The limits' commit saves these. False takes the lane out of `limit-held`, which lists the lanes that have a line.
      if not next_in_line then limits.held[name] = false end
      limit.waiting = limit.waiting - 1
      limit.users = limit.users - 1
    else
      others[#others + 1] = plan.ids[i]
    end
  end
  call_in_parts('HSET', queue.lanes, lanes)
  call_in_parts('HDEL', queue.tasks, deleted)
  limits.has_changed = #lanes > 0
end

-- Takes three lists, with the lane, the entry and the id of each task that has ended. It passes on the permits that it can, and
-- appends the other tasks' ids to `others`, for the rules.
local function hand_over(limits, lanes, entries, ids, others)
  local plan = {
    ids = ids, entries = entries, lanes = lanes,
    limits = {}, tails = {}, successors = {}, fields = {}, is_large = {}, next_in_line = {},
  }
  plan_lanes(limits, plan)
  plan_successors(limits, plan)
  write_hand_overs(limits, plan, others)
end

-- A shortcut for the most common end of a limited task: the holder of a full lane passes its permit to the first task in the
-- line, its *successor*. Only the lane's record is rewritten. The test `tasks::shortcuts` compares the result with the rules',
-- and lists the few cases in which they differ.
--
-- The `ended` tasks and the `plan` are both tables of lists, with one position for each task. A table for each task would take
-- too long. `ended` has the tasks' `ids` and `entries`, and the names of their `lanes` and `limits`. The plan has:
--   successors       the successor's id, or '' if the lane needs the rules
--   tails            the tail of the lane's record, if `split_lane` has returned one
--   fields           the successor's fields as its record has them, or nil if there is no hand-over
--   is_large         whether those fields are stored apart
--   next_in_line     the id of the task behind the successor, if any
--
-- A *lane* is one key of a limit, and tasks wait in its *line* for a permit. Its *holder* is the task that it admitted last,
-- whose entry the lane's record names. The *rules* are the general path, in rules.lua.
--#include "../includes/append.lua"
--#include "../includes/lists.lua"
--#include "entries.lua"
--#include "lane_list.lua"
--#include "lane_record.lua"
--#include "task_record.lua"

-- Reads the lanes, and returns the plan's `successors` and `tails`.
local function plan_lanes(limits, ended)
  -- A local is quicker to read than a table's field.
  local lane_names, entries, limit_names = ended.lanes, ended.entries, ended.limits
  local successors, tails = {}, {}
  local stored_lanes = redis.call('HMGET', limits.keys.lanes, unpack(lane_names))
  -- The limit of the previous lane, which is usually that of the next one too.
  local limit_name, limit, prefix_when_full
  for i = 1, #stored_lanes do
    local stored = stored_lanes[i]
    -- If this script has loaded the lane, its stored record may be out of date.
    local may_have_changed = limits.lanes[lane_names[i]]
    -- Both stay nil unless the stored lane is current and names the ended task's entry.
    local successor, tail
    if stored and not may_have_changed then successor, tail = split_lane(stored, entries[i]) end

    -- Only a holder's limit is loaded, so that a damaged limit does not keep other tasks from ending.
    if tail and limit_names[i] ~= limit_name then
      limit_name = limit_names[i]
      limit = limits.limit(limit_name)
      -- An end makes room for exactly one task only if the lane is exactly full, which it may not be after the limit has
      -- changed. For a concurrency limit, `burst` is the number of permits.
      prefix_when_full = tail_prefix(limit.burst)
    end

    local can_hand_over = tail and has_prefix(tail, prefix_when_full) and not limit.coalescing
    successors[i] = can_hand_over and successor or ''
    tails[i] = tail
  end
  return successors, tails
end

-- Reads the successors, and returns the plan. One that needs further permits is left to the rules, and so are those beyond the
-- budget.
local function plan_hand_overs(limits, ended)
  local successors, tails = plan_lanes(limits, ended)
  local plan = {successors = successors, tails = tails, fields = {}, is_large = {}, next_in_line = {}}

  -- An empty id finds no record, and so no fields.
  local records = redis.call('HMGET', limits.keys.tasks, unpack(successors))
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
  return plan
end

-- Appends each successor to the stream, makes it its lane's holder, and deletes the former holder's record. It appends the ids of
-- the ended tasks without a hand-over to `others`.
local function write_hand_overs(limits, ended, plan, others)
  local queue = limits.keys
  local ids, lane_names, limit_names = ended.ids, ended.lanes, ended.limits
  local successors, planned_fields, tails = plan.successors, plan.fields, plan.tails
  local lanes, deleted = {}, {}
  local count = 0
  for i = 1, #ids do
    local fields = planned_fields[i]
    if fields then
      local name, limit = lane_names[i], limits.limits[limit_names[i]]
      local successor, next_in_line, tail = successors[i], plan.next_in_line[i], tails[i]
      -- Only the first id needs the check that the stream will accept it.
      local entry = count == 0 and limits.entry_id() or next_id(queue)
      if plan.is_large[i] then
        fields = load_fields(queue.tasks, successor, fields)
        table.insert(deleted, apart_name(successor))
      end
      append_admitted(queue, entry, successor, fields, pack_single_permit(entry, limit.numbers, name))

      count = count + 1
      lanes[2 * count - 1] = name
      lanes[2 * count] = join_lane(entry, next_in_line, successor, tail)
      deleted[#deleted + 1] = ids[i]

      -- The limits' commit saves these. False takes the lane out of `limit-held`, which lists the lanes that have a line.
      if not next_in_line then limits.held[name] = false end
      limit.waiting = limit.waiting - 1
      limit.users = limit.users - 1
    else
      others[#others + 1] = ids[i]
    end
  end
  call_in_parts('HSET', queue.lanes, lanes)
  call_in_parts('HDEL', queue.tasks, deleted)
  limits.has_changed = count > 0
end

-- Passes on the permits of the `ended` tasks where it can, and appends the other tasks' ids to `others`, for the rules.
local function hand_over(limits, ended, others)
  local plan = plan_hand_overs(limits, ended)
  write_hand_overs(limits, ended, plan, others)
end

-- Decides whether swap.lua can add some tasks. It only reads.
--
-- A *swap* is a table with a key's `lane`, that lane's `name`, and its record as it is `stored`. If the old task `is_in_stream`,
-- the swap also has its `entry` and its `size`. Otherwise the old task is in the lane's line.
--
-- In a swap, a new task replaces the old one that waits with its key. The key's *lane* has one permit, and other tasks wait in
-- its *line*. A task that cannot be swapped needs *the rules*: the general path, in rules.lua.
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../includes/retry_field.lua"
--#include "../limits/entries.lua"
--#include "../limits/lane_list.lua"
--#include "../limits/lane_name.lua"
--#include "../limits/lane_record.lua"
--#include "../limits/limit_record.lua"
--#include "../limits/task_record.lua"
--#include "../workflow/tags.lua"

-- Whether a swap can simply drop this task: it has never run, and has no lock to release, batch to count or result to store.
-- `fields` is a list of names and values, or only the message for a new task without other fields.
local function ends_without_effects(id, fields)
  if is_message_only(fields) then return is_plain_message(fields) end
  local message = fields[2]
  return is_plain_message(message) and has_first_retry_field(fields, id) and tag_of(fields) == ''
end

-- The id of the last entry that the group has fetched. Nil after an error, which the rules will report.
local function last_delivered(queue)
  local groups = redis.pcall('XINFO', 'GROUPS', queue.stream)
  if groups.err then return nil end
  for i = 1, #groups do
    if value_of(groups[i], 'name') == queue.group then return (value_of(groups[i], 'last-delivered-id')) end
  end
  -- The group does not exist yet, so it has fetched nothing.
  return '0-0'
end

-- Whether a task with these fields can take the place of the only one in the lane's line.
local function can_swap_in_line(queue, lane, new_fields, now)
  if lane.first ~= lane.last then return false end
  -- Larger fields are stored apart from the task's record, which a swap does not handle.
  if size_of(new_fields) > INLINE_BYTES then return false end

  local old_fields, has_other_lanes = read_waiting_task(redis.call('HGET', queue.tasks, lane.first))
  if not old_fields or is_stored_apart(old_fields) or has_other_lanes then return false end
  if not ends_without_effects(lane.first, old_fields) then return false end

  -- A swap admits nothing and sets no timer. So the end of an admitted task, or an existing timer, has to admit the new one.
  return lane.admitted > 0 or lane.timer > now
end

-- Returns the id and the size of the entry that has the lane's permit, if a new task can take its place. `delivered` is the
-- last entry that the group has fetched.
local function find_swappable_entry(queue, lane, name, delivered)
  if lane.admitted ~= 1 or not lane.latest then return nil end
  -- The `latest` task has the permit. Its entry's id is in the lane's record, or else in its own.
  local entry = lane.entry
  if not has_holder(lane) then entry = entry_in_task(lane.latest, redis.call('HGET', queue.tasks, lane.latest)) end
  -- `place` is the first of the entries that have replaced each other. Once the group has reached it, the task must run.
  local is_before_its_turn = is_before(delivered, lane.place or entry)
  if not is_before_its_turn then return nil end

  local stored = redis.call('XRANGE', queue.stream, entry, entry)[1]
  if not stored then return nil end
  local fields = stored[2]
  -- A task with permits of other lanes would have to give those back.
  if not has_permit(fields, pack_single_permit(entry, ONE_AT_A_TIME, name)) then return nil end
  if not ends_without_effects(lane.latest, fields) then return nil end
  return entry, size_of(fields)
end

-- Returns the swap for a new task in this lane, or nil if the task needs the rules.
local function plan_swap(queue, plan, name, fields)
  local stored = redis.call('HGET', queue.lanes, name)
  if not stored then return nil end
  local lane = decode_lane(stored, plan.limit, plan.now)
  if has_line(lane) then
    if not can_swap_in_line(queue, lane, fields, plan.now) then return nil end
    return {lane = lane, name = name, stored = stored, is_in_stream = false}
  end

  plan.delivered = plan.delivered or last_delivered(queue)
  if not plan.delivered then return nil end
  local entry, size = find_swappable_entry(queue, lane, name, plan.delivered)
  if not entry then return nil end
  return {lane = lane, name = name, stored = stored, is_in_stream = true, entry = entry, size = size}
end

-- Takes tasks of one name and with the same headers, each as its fields and its lane list. Returns nil if any needs the rules.
-- Otherwise the plan's `swaps` have one for the last task of each key, at that task's position. It replaces the earlier ones.
local function plan_swaps(queue, tasks, now)
  local first_fields, first_list = tasks[1][1], tasks[1][2]
  local rule, name_of_task = read_coalescing_only(first_list)
  if not rule then return nil end
  -- Replacing a task that has a batch or a result has effects.
  if tag_of(first_fields) ~= '' then return nil end
  if queue.results ~= '' and cjson.decode(queue.results)[name_of_task] then return nil end

  -- The plan assumes that the tasks' own rule is in force, and checks that at the end.
  local plan = {name_of_task = name_of_task, now = now, limit = {coalescing = rule, interval = 0}, swaps = {}, delivered = false}
  local is_planned = {}
  local bytes_left = BUDGET_BYTES
  for i = #tasks, 1, -1 do
    local fields, list = tasks[i][1], tasks[i][2]
    if not is_planned[list] then
      local swap = plan_swap(queue, plan, only_lane_in(list, rule), fields)
      if not swap or bytes_left <= 0 then return nil end
      if swap.is_in_stream then bytes_left = bytes_left - swap.size end
      plan.swaps[i] = swap
      is_planned[list] = true
    end
  end

  local stored_limit = redis.call('HGET', queue.limits, coalescing_limit_name(name_of_task))
  if not has_rule(stored_limit or '', rule) then return nil end
  return plan
end

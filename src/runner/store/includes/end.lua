-- The one way out of the queue. A script calls `end_task` for each task, which writes nothing, and then `commit_endings`.
-- One that also writes by itself calls `check_endings` in between, before its own first write.
--#include "access.lua"
--#include "lists.lua"
--#include "messages.lua"
--#include "queue_keys.lua"
--#include "../coalesce/rules.lua"
--#include "../limits/hand_over.lua"
--#include "../limits/opened.lua"
--#include "../workflow/effects.lua"

local endings = {acknowledged = {}, deleted = {}, members = {}, locks = {}, limited = {}, known = {}}
-- The tasks that may be the holders of their lanes.
local holder_lanes, holder_entries, holder_ids = {}, {}, {}

local function key_exists(key)
  if endings.known[key] == nil then endings.known[key] = redis.call('EXISTS', key) == 1 end
  return endings.known[key]
end

local function remove_member(key, member)
  if not key_exists(key) then return end
  endings.members[key] = endings.members[key] or {}
  table.insert(endings.members[key], member)
end

-- The id of the batch in a workflow tag, if that is cancelled.
local function cancelled_batch(tag)
  local id = tag and key_exists(queue_keys.cancelled) and workflow.batch_of(tag)
  if id and endings.known[id] == nil then endings.known[id] = redis.call('ZSCORE', queue_keys.cancelled, id) and id end
  return id and endings.known[id]
end

local function is_cancelled(task_id, tag)
  return key_exists(queue_keys.cancelled) and (cancelled_batch(tag) or redis.call('ZSCORE', queue_keys.cancelled, task_id))
end

-- Acknowledges an entry, whether or not its task ends.
local function leave_stream(task_id, entry, deletes)
  endings.acknowledged[#endings.acknowledged + 1] = entry
  if deletes then endings.deleted[#endings.deleted + 1] = entry end
  if task_id ~= entry and endings.known[queue_keys.index] ~= false then remove_member(queue_keys.index, task_id .. ' ' .. entry) end
end

local function release_lock(name, value) push_pair(endings.locks, name, value) end

-- Finds a task's tag and its lock. A producer may not know that the task has a result, so its name is needed too.
local function read_fields(task)
  local message = value_of(task.fields, 'payload') or ''
  local is_plain = queue_options.results == '' and string.sub(message, 1, 15) == '{"unique":false'
  local head = is_plain and {} or parse_head(message)
  local name, value = head.unique_key, head.unique_lock_value
  if type(name) ~= 'string' or name == '' then name = head.task_name end
  if head.unique == true and type(name) == 'string' and type(value) == 'string' then release_lock(name, value) end
  task.tag, task.name = task.tag or workflow.tag_of(task.fields), head.task_name
end

-- Ends a task. All fields of the table are optional.
--   id                   nil for a follow-up that never got one
--   outcome              'succeeded', 'dead', or by default 'cancelled'
--   detail, follow_ups   its result or error; and the number of its follow-ups, then the parts that `workflow.follow` takes
--   fields               its entry's fields and values, from which the next two and its lock are read
--   tag, name            its workflow tag, and its name
--   queue                for a delayed follow-up, its queue if that is another one
--   lane                 the lane that has admitted it, if it has no other
--   entry, is_deleted    where it is: its entry in the stream, and whether to delete that;
--   set, member, index   or its member of a sorted set, and that set's index;
--   record               or its record in a limit's line
local function end_task(task)
  local id = task.id
  if task.record then task.fields = opened_limits.remove(task.record) end
  if task.fields then read_fields(task) end
  if task.tag or workflow.has_records ~= false then workflow.ended(task) end
  if not id then return end
  if task.entry then leave_stream(id, task.entry, task.is_deleted) end
  if task.set then remove_member(task.set, task.member) end
  if task.index then remove_member(task.index, id) end
  if endings.known[queue_keys.cancelled] ~= false then remove_member(queue_keys.cancelled, id) end
  if task.record or not (opened_limits or used_limits()) then return end
  if task.lane then
    local at = #holder_ids + 1
    holder_lanes[at], holder_entries[at], holder_ids[at] = task.lane, task.entry, id
  else
    endings.limited[#endings.limited + 1] = id
  end
end

coalescing.end_task = end_task

-- Fails now if `commit_endings` would, so that a script which is repeated has written nothing.
local function check_endings(is_committing)
  if endings.is_checked then return end
  if endings.acknowledged[1] then check_access(queue_keys.stream, 'XACK', endings.deleted[1] and 'XDEL') end
  if next(endings.members) or not endings.acknowledged[1] then check_access(queue_keys.cancelled, 'ZREM') end
  if endings.locks[1] then check_access(queue_keys.ended_locks, 'ZADD') end
  if workflow.is_used then workflow.check() elseif workflow.runs[1] then check_access(queue_keys.records, 'HDEL') end
  -- If the limits write first, they check for themselves.
  if opened_limits and (workflow.runs[1] or endings.locks[1] or not is_committing) then check_limits() end
  endings.is_checked = true
end

-- A script may touch only the keys that it is given. Other locks are listed, and its caller or an instance releases them.
local function commit_locks()
  local given, listed = {}, {}
  for _, key in ipairs(KEYS) do given[key] = key end
  for i = 1, #endings.locks, 2 do
    local name, value = unpack(endings.locks, i, i + 1)
    local wanted = 'taskrunner:unique:' .. name
    local lock = given[wanted]
    local holder = not lock and {} or redis.pcall('GET', lock)
    if holder == value then holder = redis.pcall('DEL', lock) end
    if type(holder) == 'table' then push_pair(listed, '0', cjson.encode({name, value})) end
  end
  if not listed[1] then return false end
  call_in_parts('ZADD', queue_keys.ended_locks, listed)
  redis.pcall('PEXPIRE', queue_keys.ended_locks, 30 * records.DAY)
  records.request_upkeep()
  return true
end

-- Returns whether the queue needs upkeep. A caller that waits for the limits' next timer itself passes `is_quiet`.
local function commit_endings(is_quiet)
  check_endings(true)
  -- First, since a follow-up can end the task that it replaces.
  workflow.commit()
  local has_listed = endings.locks[1] and commit_locks()
  if opened_limits then
    if holder_ids[1] then hand_over(opened_limits, holder_lanes, holder_entries, holder_ids, endings.limited) end
    for _, id in ipairs(endings.limited) do opened_limits.task_ended(id) end
    opened_limits.commit(is_quiet)
  end
  in_parts(endings.acknowledged, function(...) redis.call('XACK', queue_keys.stream, queue_options.group, ...) end)
  call_in_parts('XDEL', queue_keys.stream, endings.deleted)
  -- An index of another type is of no use, and holds up no task.
  for key, members in pairs(endings.members) do in_parts(members, function(...) redis.pcall('ZREM', key, ...) end) end
  return has_listed or records.has_changed or false
end

-- The one way out of the queue. A script calls `endings.add` for each task, which writes nothing, and then `endings.commit`.
-- One that also writes by itself calls `endings.check` in between, before its own first write.
--#include "../../../lua/time.lua"
--#include "../coalesce/key.lua"
--#include "../coalesce/keyless.lua"
--#include "../finished/keep.lua"
--#include "../includes/access.lua"
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../limits/opened.lua"
--#include "../limits/records.lua"
--#include "../stats/steps.lua"
--#include "../workflow/effects.lua"
--#include "../workflow/records.lua"
--#include "../workflow/tags.lua"

-- Releases locks, given as names and values. A script may touch only the `lock_keys` that it has got. Other locks are listed,
-- and its caller or an instance releases them. Returns whether there are any.
local function release_locks(queue, locks, lock_keys)
  local given, listed = {}, {}
  for _, key in ipairs(lock_keys) do given[key] = key end
  for i = 1, #locks, 2 do
    local name, value = unpack(locks, i, i + 1)
    local wanted = 'taskrunner:unique:' .. name
    local lock = given[wanted]
    local holder = not lock and {} or redis.pcall('GET', lock)
    if holder == value then holder = redis.pcall('DEL', lock) end
    if type(holder) == 'table' then push_pair(listed, '0', cjson.encode({name, value})) end
  end
  if not listed[1] then return false end
  call_in_parts('ZADD', queue.ended_locks, listed)
  redis.pcall('PEXPIRE', queue.ended_locks, 30 * DAY)
  request_upkeep(queue.records)
  return true
end

-- `eval_ending` explains `queue`. A script in which tasks succeed or become dead letters passes `open_dead_keys`' result.
local function open_endings(queue, lock_keys, dead_keys)
  local endings, workflow, stream_length, is_checked = {}, nil, nil, false
  local acknowledged, deleted, members, locks, limited, known = {}, {}, {}, {}, {}, {}
  -- The tasks that may be the holders of their lanes.
  local holder_lanes, holder_entries, holder_ids = {}, {}, {}
  -- The coalescing lanes whose task has run, and the name of the last limit that was found not to coalesce.
  local noted_lanes, plain_limit = {}, nil
  -- The tasks to keep, and by name the number of those that were replaced.
  local finished, replaced = queue.retention ~= '' and open_finished(queue), {}

  local function key_exists(key)
    if known[key] == nil then known[key] = redis.call('EXISTS', key) == 1 end
    return known[key]
  end

  -- It is opened on first use, since most tasks have no part in a workflow.
  function endings.workflow()
    workflow = workflow or open_workflow(queue)
    return workflow
  end

  function endings.has_cancelled() return key_exists(queue.cancelled) end

  function endings.remove_member(key, member)
    if not key_exists(key) then return end
    members[key] = members[key] or {}
    table.insert(members[key], member)
  end

  -- The id of the batch in a workflow tag, if that is cancelled.
  function endings.cancelled_batch(tag)
    local id = tag and key_exists(queue.cancelled) and batch_of(tag)
    if id and known[id] == nil then known[id] = redis.call('ZSCORE', queue.cancelled, id) and id end
    return id and known[id]
  end

  function endings.is_cancelled(task_id, tag)
    return key_exists(queue.cancelled) and (endings.cancelled_batch(tag) or redis.call('ZSCORE', queue.cancelled, task_id))
  end

  -- Acknowledges an entry, whether or not its task ends.
  function endings.leave_stream(task_id, entry, deletes)
    acknowledged[#acknowledged + 1] = entry
    if deletes then deleted[#deleted + 1] = entry end
    if task_id ~= entry and known[queue.index] ~= false then endings.remove_member(queue.index, index_member(task_id, entry)) end
  end

  function endings.release_lock(name, value) push_pair(locks, name, value) end

  -- Finds a task's tag and its lock. A producer may not know that the task has a result, so its name is needed too.
  local function read_fields(task)
    local message = value_of(task.fields, 'payload') or ''
    local is_plain = queue.results == '' and is_plain_message(message)
    local head = is_plain and {} or parse_head(message)
    local name, value = head.unique_key, head.unique_lock_value
    if type(name) ~= 'string' or name == '' then name = head.task_name end
    if head.unique == true and type(name) == 'string' and type(value) == 'string' then endings.release_lock(name, value) end
    task.tag, task.name = task.tag or tag_of(task.fields), head.task_name
  end

  -- Loading a holder would keep `hand_over` from passing its permit on, so this asks its limit first.
  local function note_run(task)
    if task.lane and not queue.opened_limits.limit_of(task.lane).coalescing then
      plain_limit = limit_of_lane(task.lane)
    else
      local lane, order = note_last_run(queue, endings, task.id)
      noted_lanes[#noted_lanes + 1] = lane
      if lane and dead_keys then dead_keys.add(task, lane.name, order) end
      stream_length = stream_length or noted_lanes[1] and redis.call('XLEN', queue.stream)
    end
  end

  -- For all later steps, a task that has expired or was replaced is cancelled.
  local function note_outcome(task)
    local outcome = task.outcome or 'cancelled'
    if finished and outcome ~= 'dead' and task.id and not task.queue then finished.add(task, outcome) end
    if outcome == 'replaced' then
      local name = task_name(message_of(task))
      replaced[name] = (replaced[name] or 0) + 1
    end
    if outcome == 'replaced' or outcome == 'expired' then task.outcome = 'cancelled' end
  end

  -- Ends a task. All fields of the table are optional.
  --   id                   nil for a follow-up that never got one
  --   outcome              'succeeded', 'dead', 'expired', 'replaced', or by default 'cancelled'
  --   detail               its result or error
  --   fields               its entry's fields and values, from which the next two and its lock are read
  --   tag, name            its workflow tag, and its name
  --   message, run         without `fields`, what a finished task keeps: its message, and its attempts and last run
  --   queue                for a delayed follow-up, its queue if that is another one
  --   lane                 the lane that has admitted it, if it has no other
  --   entry, is_deleted    where it is: its entry in the stream, and whether to delete that;
  --   set, member, index   or its member of a sorted set, and that set's index;
  --   record               or its record in a limit's line
  function endings.add(task)
    local id = task.id
    if task.record then task.fields = queue.opened_limits.remove(task.record) end
    if task.fields then read_fields(task) end
    if finished or task.outcome ~= 'succeeded' then note_outcome(task) end
    local has_records = known[queue.records] ~= false and key_exists(queue.records)
    if has_records or task.name or task.tag and task.tag ~= '' then (workflow or endings.workflow()).ended(task, has_records) end
    if not id then return end
    if task.entry then endings.leave_stream(id, task.entry, task.is_deleted) end
    if task.set then endings.remove_member(task.set, task.member) end
    if task.index then endings.remove_member(task.index, id) end
    if known[queue.cancelled] ~= false then endings.remove_member(queue.cancelled, id) end
    if task.record or not (queue.opened_limits or used_limits(queue)) then return end
    local is_plain = task.lane and plain_limit and string.find(task.lane, plain_limit, 1, true) == 1
    if not is_plain and (task.outcome or 'cancelled') ~= 'cancelled' then note_run(task) end
    if task.lane then
      local at = #holder_ids + 1
      holder_lanes[at], holder_entries[at], holder_ids[at] = task.lane, task.entry, id
    else
      limited[#limited + 1] = id
    end
  end

  -- Fails now if `endings.commit` would, so that a script which is repeated has written nothing.
  function endings.check(is_committing)
    if is_checked then return end
    if acknowledged[1] then check_access(queue.stream, 'XACK', deleted[1] and 'XDEL') end
    if next(members) or not acknowledged[1] then check_access(queue.cancelled, 'ZREM') end
    if locks[1] then check_access(queue.ended_locks, 'ZADD') end
    local has_runs = workflow and workflow.runs[1]
    if workflow and workflow.is_used then workflow.check() elseif has_runs then check_access(queue.records, 'HDEL') end
    -- If the limits write first, they check for themselves.
    if queue.opened_limits and (has_runs or locks[1] or not is_committing) then check_limits(queue) end
    is_checked = true
  end

  -- Returns whether the queue needs upkeep. All arguments are optional: a script that has given a task's `lane` passes
  -- `hand_over`, and one whose caller waits for the limits' next timer passes `is_quiet`.
  function endings.commit(follow_ups, pass_permits, is_quiet)
    endings.check(true)
    -- No older task can be on its way through an empty stream.
    if noted_lanes[1] and stream_length <= #deleted then
      for _, lane in ipairs(noted_lanes) do
        if not awaits_keyless(queue.opened_limits, lane) then lane.newest = nil end
      end
    end
    -- First, since a follow-up can end the task that it replaces.
    if workflow then workflow.commit(follow_ups) end
    local has_listed, limits = locks[1] and release_locks(queue, locks, lock_keys or {}), queue.opened_limits
    if limits then
      if holder_ids[1] then pass_permits(limits, holder_lanes, holder_entries, holder_ids, limited) end
      for _, id in ipairs(limited) do limits.task_ended(id) end
      limits.commit(is_quiet)
    end
    if dead_keys and noted_lanes[1] then dead_keys.commit() end
    in_parts(acknowledged, function(...) redis.call('XACK', queue.stream, queue.group, ...) end)
    call_in_parts('XDEL', queue.stream, deleted)
    -- An index of another type is of no use, and holds up no task.
    for key, list in pairs(members) do in_parts(list, function(...) redis.pcall('ZREM', key, ...) end) end
    -- Neither do these, which only inform people.
    for name, count in pairs(replaced) do pcall(count_dropped, queue.history, 'replaced', name, math.floor(server_millis() / 1000), count) end
    local has_kept = finished and pcall(finished.commit)
    return has_listed or has_kept or workflow and workflow.records.has_changed or false
  end
  return endings
end

-- The one way out of the queue. A script calls `endings.add` for each task, which writes nothing, and then `endings.commit`.
-- One that also writes by itself calls `endings.check` in between, before its own first write.
--
-- A *follow-up* is a task that another one dispatches by succeeding. A *workflow tag* links a task to its batch or its result.
-- *Upkeep* is the background work that an instance does for the queue later, such as releasing locks.
--#include "../../../lua/time.lua"
--#include "../finished/keep.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../limits/opened.lua"
--#include "../stats/steps.lua"
--#include "../workflow/effects.lua"
--#include "../workflow/records.lua"
--#include "../workflow/tags.lua"
--#include "limited.lua"
--#include "removals.lua"

-- Releases unique locks, given as names and values in turn. A script may touch only the `lock_keys` that it has got. Other locks
-- are listed in `queue.ended_locks`, and its caller or an instance releases them. Returns whether it has listed any.
local function release_locks(queue, locks, lock_keys)
  -- Deletes a lock if it still has this value. Returns false if the server has refused a command.
  local function try_release(key, value)
    local reply = redis.pcall('GET', key)
    if reply == value then reply = redis.pcall('DEL', key) end
    return type(reply) ~= 'table'
  end

  local given_keys = {}
  for _, key in ipairs(lock_keys) do given_keys[key] = key end

  local listed = {}
  for i = 1, #locks, 2 do
    local name, value = locks[i], locks[i + 1]
    local wanted = 'taskrunner:unique:' .. name
    local key = given_keys[wanted]
    local is_released = key and try_release(key, value)
    if not is_released then push_pair(listed, '0', cjson.encode({name, value})) end
  end
  if #listed == 0 then return false end

  call_in_parts('ZADD', queue.ended_locks, listed)
  redis.pcall('PEXPIRE', queue.ended_locks, 30 * DAY)
  request_upkeep(queue.records)
  return true
end

-- Returns `endings`. `queue` comes from `new_queue`. The optional `lock_keys` are the unique locks among the script's KEYS. A
-- script in which tasks succeed or become dead letters passes the result of `open_dead_keys` as `dead_keys`.
local function open_endings(queue, lock_keys, dead_keys)
  local removals = open_removals(queue)
  local key_exists = removals.key_exists
  local is_missing = removals.is_missing
  local endings = {leave_stream = removals.leave_stream, remove_member = removals.remove_member}

  -- These two parts are opened on first use, since most tasks need neither.
  local workflow, limited
  local finished = queue.retention ~= '' and open_finished(queue)
  -- The names and values of the unique locks to release.
  local locks = {}
  -- By task name, how many tasks were replaced.
  local replaced_counts = {}
  -- By batch id, when it was cancelled, or false.
  local cancelled_at = {}
  local is_checked = false

  function endings.workflow()
    workflow = workflow or open_workflow(queue)
    return workflow
  end

  -- Whether any task or batch of the queue is cancelled.
  function endings.has_cancelled() return key_exists(queue.cancelled) end

  -- The id of the batch in a workflow tag, if that batch is cancelled.
  function endings.cancelled_batch(tag)
    if not tag or not key_exists(queue.cancelled) then return false end
    local batch = batch_of(tag)
    if not batch then return false end

    if cancelled_at[batch] == nil then cancelled_at[batch] = redis.call('ZSCORE', queue.cancelled, batch) end
    return cancelled_at[batch] and batch
  end

  -- Whether a task is cancelled, by itself or with the batch in its workflow tag.
  function endings.is_cancelled(task_id, tag)
    if not key_exists(queue.cancelled) then return false end
    return endings.cancelled_batch(tag) or redis.call('ZSCORE', queue.cancelled, task_id)
  end

  -- Notes a unique lock to release.
  function endings.release_lock(name, value) push_pair(locks, name, value) end

  -- Sets a task's `tag` and `name` from its fields, and notes its lock.
  local function read_fields(task)
    task.tag = task.tag or tag_of(task.fields)

    -- A producer may not know that the task has a result, so a queue with results needs every task's name.
    local needs_name = queue.results ~= ''
    local message = value_of(task.fields, 'payload') or ''
    local head = {}
    -- The head is the message without its payload. A plain message has no lock, so it is parsed only for the name.
    if needs_name or not is_plain_message(message) then head = parse_head(message) end
    task.name = head.task_name

    -- A unique task without a key of its own is locked under its name.
    local lock_name = head.unique_key
    if type(lock_name) ~= 'string' or lock_name == '' then lock_name = head.task_name end
    local has_lock = head.unique == true and type(lock_name) == 'string' and type(head.unique_lock_value) == 'string'
    if has_lock then endings.release_lock(lock_name, head.unique_lock_value) end
  end

  -- Adds a task to the finished tasks if the queue retains those, and counts it if a newer task has replaced it.
  local function note_outcome(task)
    local outcome = task.outcome or 'cancelled'
    -- `task.queue` is set only for a follow-up that was meant for another queue.
    local is_in_this_queue = task.id and not task.queue
    if finished and is_in_this_queue and outcome ~= 'dead' then finished.add(task, outcome) end

    if outcome == 'replaced' then
      local name = task_name(message_of(task))
      replaced_counts[name] = (replaced_counts[name] or 0) + 1
    end
    -- All later steps treat these two like a cancellation.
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
  --   is_unstarted_copy    another task with its id may be alive, so only its outcome is recorded
  --   lane                 the lane that has admitted it, if it has no other
  --   entry, is_deleted    where it is: its entry in the stream, and whether to delete that;
  --   set, member, index   or its member of a sorted set, and that set's index;
  --   record               or its record in a limit's line
  function endings.add(task)
    local was_held_back = task.record ~= nil
    if was_held_back then task.fields = queue.opened_limits.remove(task.record) end
    if task.fields then read_fields(task) end
    if finished or task.outcome ~= 'succeeded' then note_outcome(task) end

    -- Its batch, its result, and the records of its runs.
    local has_records = not is_missing[queue.records] and key_exists(queue.records)
    local has_tag = task.tag and task.tag ~= ''
    if has_records or has_tag or task.name then
      workflow = workflow or open_workflow(queue)
      workflow.ended(task, has_records and not task.is_unstarted_copy)
    end

    -- The places that hold it.
    local id = task.id
    if not id or task.is_unstarted_copy then return end
    if task.entry then removals.leave_stream(id, task.entry, task.is_deleted) end
    if task.set then removals.remove_member(task.set, task.member) end
    if task.index then removals.remove_member(task.index, id) end
    if not is_missing[queue.cancelled] then removals.remove_member(queue.cancelled, id) end

    -- Its permits. A held-back task has left its limits in the first step.
    if was_held_back then return end
    if queue.opened_limits or used_limits(queue) then
      limited = limited or open_limited_endings(queue, endings, dead_keys)
      limited.add(task)
    end
  end

  -- Fails now if `endings.commit` would, so that a script which is repeated has written nothing. Only `endings.commit` passes
  -- `is_committing`.
  function endings.check(is_committing)
    if is_checked then return end
    removals.check()
    if #locks > 0 then check_access(queue.ended_locks, 'ZADD') end

    local deletes_run_records = workflow and workflow.runs[1]
    if workflow and workflow.is_used then
      workflow.check()
    elseif deletes_run_records then
      check_access(queue.records, 'HDEL', 'HGET')
      check_access(queue.expiries, 'ZSCORE')
    end

    -- If the limits write first, they check for themselves.
    local limits_write_first = is_committing and not deletes_run_records and #locks == 0
    if queue.opened_limits and not limits_write_first then check_limits(queue) end
    is_checked = true
  end

  -- Writes everything, and returns whether the queue needs upkeep. All arguments are optional.
  --   follow_ups      the follow-ups to dispatch, from `open_follow_ups`
  --   pass_permits    the function `hand_over`; required if a task was added with a `lane`
  --   is_quiet        true if the caller waits for the limits' next timer itself, so that no instance is woken
  function endings.commit(follow_ups, pass_permits, is_quiet)
    endings.check(true)
    if limited then limited.forget_runs_if_drained(#removals.deleted) end

    -- The workflow writes first, since a follow-up can end the task that it replaces.
    if workflow then workflow.commit(follow_ups) end
    local has_listed_locks = #locks > 0 and release_locks(queue, locks, lock_keys or {})

    local limits = queue.opened_limits
    if limited then limited.free_permits(limits, pass_permits) end
    if limits then limits.commit(is_quiet) end
    if limited then limited.commit_dead_keys() end
    removals.commit()

    -- The rest only informs people, so an error must hold up no task.
    for name, count in pairs(replaced_counts) do
      local now_seconds = math.floor(server_millis() / 1000)
      pcall(count_dropped, queue.history, 'replaced', name, now_seconds, count)
    end
    local has_kept_tasks = finished and pcall(finished.commit)

    local has_changed_records = workflow and workflow.records.has_changed
    return has_listed_locks or has_kept_tasks or has_changed_records or false
  end
  return endings
end

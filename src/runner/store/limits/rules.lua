-- What happens to a limited task when it is added, starts, fails and ends. ../limits.rs has the design, and lists the parts.
-- These functions change the records only in memory. A script calls `limits.commit` last.
--
-- A *lane* is one key of a limit. A task needs a *permit* from each of its lanes, and is then *admitted* to the stream. Until
-- then it is *held back* in a lane's *line*. A *lane list* is a text with a task's lanes and their limits.
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/retry_field.lua"
--#include "commit.lua"
--#include "declarations.lua"
--#include "lane_list.lua"
--#include "lane_timers.lua"
--#include "line.lua"
--#include "pairs.lua"
--#include "permits.lua"
--#include "records.lua"
--#include "scores.lua"
--#include "task_record.lua"
--#include "writer.lua"

-- Returns the table of `limit_records`, with the rules added.
local function open_limits(queue)
  local limits = limit_records(queue)
  local permits = open_permits(limits)
  local writer = open_writer(limits)
  local timers = open_timers(limits, permits, writer)
  -- These two are opened on first use, since many calls need neither.
  local declarations, key_pairs
  local is_access_checked = false

  -- The tasks that the commit will append to the stream.
  limits.admitted = {}
  limits.permits = permits
  limits.next_timer = timers.time_to_next
  limits.commit = open_commit(limits, timers, writer)

  -- Tries the commit's commands, so that a missing permission fails the script before it changes anything. `check_limits` in
  -- opened.lua also tries XADD and the reads.
  function limits.check_access()
    if is_access_checked then return end
    check_access(queue.tasks, 'HDEL', 'HSET')
    check_access(queue.stream, 'XDEL')
    check_access(queue.timers, 'ZRANGE')
    check_access(queue.checks, 'ZREM')
    check_access(queue.held, 'ZADD')
    is_access_checked = true
  end

  -- Returns an id for a new task. No entry will get it, since a stream never reuses the id of a deleted entry.
  local function reserve_id()
    limits.check_access()
    local id = append(queue, next_id(queue), 'payload', '')
    redis.call('XDEL', queue.stream, id)
    return id
  end

  -- Returns an id that the stream will accept for the next entry. A permit names its entry, and so needs the id in advance.
  function limits.entry_id()
    -- Only an append shows whether the stream is ahead of the clock.
    if not queue.has_appended then reserve_id() end
    return next_id(queue)
  end

  -- Returns ids for new tasks. Reserving the last one reserves those before it.
  function limits.reserve_ids(count)
    local ids = {}
    for i = 1, count - 1 do ids[i] = limits.entry_id() end
    if count > 0 then ids[count] = reserve_id() end
    return ids
  end

  -- Declares the limits of a lane list, and returns the names of its lanes.
  -- declarations.lua explains `source`, and decides whose numbers apply.
  function limits.declare_all(list, source)
    declarations = declarations or open_declarations(limits)
    return declarations.declare_all(list, source)
  end

  -- Gives a task its remaining permits and returns true, or puts it into the line of the first full lane and returns false.
  -- `turn` is the lane whose line it has just left, if any.
  function limits.advance(task, turn)
    if #task.lanes > 1 then
      -- A task with two keyed limits may have to take both permits together.
      key_pairs = key_pairs or open_key_pairs(limits, permits)
      if key_pairs.applies_to(task) and not key_pairs.pass(task, turn) then return false end
    end

    for i = task.passed + 1, #task.lanes do
      local lane = limits.lane(task.lanes[i])
      if not permits.is_free(lane) then
        join_line(limits, lane, task)
        return false
      end
      permits.grant(lane, task)
    end
    return true
  end

  -- Lets the commit append a task that has all its permits.
  function limits.admit(task) table.insert(limits.admitted, task) end

  -- Creates a dispatched task. It is held back, without a permit or a place in a line. Its message is its first field.
  -- The optional `id` sets its place in the order. A follow-up brings its own id in the field `retry`; other tasks get `id`.
  function limits.create(fields, lane_list, id)
    id = id or reserve_id()
    local own_id = read_retry_field(fields)
    if own_id then remove_retry_field(fields) end
    -- A repeated follow-up must not overwrite the record of its first copy.
    if own_id and limits.task(own_id) then own_id = nil end
    local task = limits.new_task(own_id or id, id)
    limits.hold_back(task, stored_fields(task.id, fields))
    permits.set_lanes(task, limits.declare_all(lane_list, 'producer'))
    return task
  end

  -- Admits a dispatched task or holds it back, and returns its id.
  function limits.add(fields, lane_list, id)
    local task = limits.create(fields, lane_list, id)
    if limits.advance(task) then limits.admit(task) end
    return task.id
  end

  -- Loads a task. Returns nil if it has no record, or is held back.
  function limits.admitted_task(id)
    local task = limits.task(id)
    if not task or is_held_back(task) then return nil end
    return task
  end

  -- Counts a task's start against its rate limits, if `entry` is still its entry. This is for a task that has started with the
  -- permit in that entry, without calling start.lua. It is safe to repeat.
  function limits.charge(id, entry)
    local task = limits.admitted_task(id)
    if task and task.entry == entry then permits.charge(task) end
  end

  -- Lets repair.lua check that the task still exists, a second after this time in Unix µs.
  function limits.check_after(task, time) limits.checks[task.id] = to_score(time + FIRST_CHECK) end

  -- Removes a task with its permits and its place in a line. If it was held back, returns its list of fields.
  function limits.remove(task)
    -- A failed script can leave a *stray*: a held-back task that is in no line, and is not counted among its limits' users.
    if not is_stray(limits, task) then
      if is_waiting(task) then leave_line(limits, limits.lane(next_lane(task)), task) end
      permits.forget_user(task)
    end

    local fields
    if is_held_back(task) then fields = limits.take_fields(task) end
    -- It keeps no permit. False makes the commit delete its record, and its scheduled check by repair.lua.
    permits.release(task, 0)
    limits.tasks[task.id] = false
    limits.checks[task.id] = false
    return fields
  end

  function limits.task_ended(id)
    local task = limits.admitted_task(id)
    if task then limits.remove(task) end
  end

  -- Releases the permits of a task that will be retried at `due_ms`. `new_entry` is given if it is back in the stream already.
  -- Only a first lane with a limit of 1 stays taken meanwhile, since only that promises an order.
  function limits.task_failed(id, due_ms, new_entry)
    local task = limits.admitted_task(id)
    if not task then return end
    local first_lane = limits.lane(task.lanes[1])
    if first_lane.limit.numbers ~= ONE_AT_A_TIME then
      limits.remove(task)
      return
    end

    -- It keeps only its first permit.
    permits.release(task, 1)
    task.entry = new_entry or task.entry
    -- A coalescing key keeps its `place` in the stream only until one of its tasks runs.
    first_lane.place = nil
    limits.check_after(task, due_ms * 1000)
  end

  return limits
end

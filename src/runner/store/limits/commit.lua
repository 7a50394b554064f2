-- The last step of a script that changes limits: it admits the tasks that may go next, and writes everything.
--
-- A *lane* is one key of a limit. Tasks wait in its *line* for a *permit*. A task with the permits of all its lanes is
-- *admitted*: it gets an entry in the stream, and a *check*, which is a time at which repair.lua verifies that it still exists.
--#include "../includes/lists.lua"
--#include "entries.lua"
--#include "lane_list.lua"
--#include "lane_name.lua"
--#include "lane_record.lua"
--#include "line.lua"
--#include "task_record.lua"

-- Returns the function `limits.commit`.
local function open_commit(limits, timers, writer)
  local queue, permits = limits.keys, limits.permits
  -- A lane that still has room when the budget is spent gets a timer.
  local tasks_left, bytes_left = BUDGET_TASKS, BUDGET_BYTES

  -- Lets the first task in a line pass that lane, and as many further ones as it can.
  local function let_pass(lane, task)
    leave_line(limits, lane, task)
    -- A task with two keyed limits (a *pair*; see pairs.lua) must take both permits together. `advance` grants those.
    local waits_as_pair = task.passed == 1 and split_pair(task.lanes[1])
    if not waits_as_pair then permits.grant(lane, task) end
    if limits.advance(task, lane) then limits.admit(task) end
  end

  -- Lets tasks pass a lane while it has room and the budget lasts.
  local function serve_line(lane)
    while has_line(lane) and permits.room(lane) >= 1 and tasks_left > 0 and bytes_left > 0 do
      local task = limits.task(lane.first)
      if not (task and is_held_back(task)) then
        -- The lane names a task that is not in its line. Somebody has deleted records, so the line is lost.
        lane.first, lane.last = nil, nil
        return
      end
      tasks_left = tasks_left - 1
      bytes_left = bytes_left - size_of_fields(task.fields)
      let_pass(lane, task)
    end
  end

  -- Serves all loaded lanes, in the order in which tasks pass them, until no task moves. One round is not enough: a task with
  -- two keyed limits can give back the permit of a lane that was served earlier; see pairs.lua.
  local function serve_all_lines()
    repeat
      local left_before = tasks_left
      for position = 1, LAST_POSITION do
        for _, lane in ipairs(limits.lanes_at[position]) do serve_line(lane) end
      end
    until tasks_left == left_before
  end

  -- Gives an admitted task the id of its entry and a check. Returns what `append_admitted` needs.
  local function prepare_entry(task)
    task.entry = limits.entry_id()

    local lane = limits.lane(task.lanes[1])
    local becomes_holder = #task.lanes == 1 and not is_rate(lane) and lane.latest == task.id
    if becomes_holder then
      -- The task becomes the lane's *holder*: its entry and its check are stored under the lane's name. When it ends,
      -- hand_over.lua can then pass the permit on without rewriting the next task's record.
      lane.entry = task.entry
      limits.checks[lane.name] = limits.first_check
    else
      limits.checks[task.id] = limits.first_check
    end

    local permit = pack_permit(task.entry, task.lanes, limits.limit_of)
    return {id = task.entry, task_id = task.id, fields = limits.take_fields(task), permit = permit}
  end

  -- Admits the tasks that have room, appends them to the stream, and saves all records and timers.
  -- A caller that waits for the next timer itself passes `is_quiet`, so that no instance is woken. Such a caller may have
  -- changed records without loading a lane, so they are always saved.
  local function commit(is_quiet)
    local may_have_changes = next(limits.lanes) or limits.has_changed or is_quiet
    if not may_have_changes then return end
    limits.check_access()
    serve_all_lines()

    local entries = {}
    for _, task in ipairs(limits.admitted) do
      -- A newer task with the same coalescing key may have removed it since.
      local was_replaced = not limits.tasks[task.id]
      if not was_replaced then entries[#entries + 1] = prepare_entry(task) end
    end
    local obsolete_timers = timers.set_all(is_quiet)

    -- The entries come first, since saving the records deletes the only other copy of these tasks.
    for _, entry in ipairs(entries) do append_admitted(queue, entry.id, entry.task_id, entry.fields, entry.permit) end
    writer.save_records()
    -- This comes last, so that a lane gets another visit if saving fails.
    call_in_parts('ZREM', queue.timers, obsolete_timers)
  end

  return commit
end

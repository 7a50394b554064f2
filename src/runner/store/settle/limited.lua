-- The part of end.lua for a queue that has limits: it frees permits, and records the runs of coalescing tasks.
--
-- A *lane* is one key of a limit. Its *holder* is the last task that it admitted, whose permit the shortcut `hand_over` can
-- pass straight to the next task. A coalescing lane remembers its `newest` run, so that it can drop older tasks that arrive
-- late.
--#include "../coalesce/key.lua"
--#include "../coalesce/keyless.lua"
--#include "../limits/lane_name.lua"

-- Collects the ending tasks that may have permits. The queue's limits must be open. The optional `dead_keys` remembers the
-- successes and dead letters of coalescing keys, so that a letter is not requeued after a newer task has succeeded.
local function open_limited_endings(queue, endings, dead_keys)
  local limited = {}
  -- Parallel lists of the tasks that have named their only lane, and may be its holder. Lanes and limits are listed by name.
  local holder_ids = {}
  local holder_entries = {}
  local holder_lanes = {}
  local holder_limits = {}
  local other_ids = {}
  -- The coalescing lanes whose task has run, and the stream's length when the first of them was noted.
  local noted_lanes = {}
  local stream_length
  -- The name of the last limit that was found not to coalesce.
  local plain_limit

  -- If a task coalesces, records its run, so that no older task of its key runs after it.
  local function note_run(task)
    -- `note_last_run` loads the task's lane, and `hand_over` leaves a loaded lane to the slower rules. So where the lane's name
    -- is known, this first checks whether its limit coalesces at all.
    local lane_name = task.lane
    if lane_name and not queue.opened_limits.limit_of(lane_name).coalescing then
      plain_limit = limit_of_lane(lane_name)
      return
    end

    -- `order` is the task's dispatch time, as an entry id.
    local lane, order = note_last_run(queue, endings, task.id)
    if not lane then return end
    table.insert(noted_lanes, lane)
    if dead_keys then dead_keys.add(task, lane.name, order) end
    stream_length = stream_length or redis.call('XLEN', queue.stream)
  end

  -- Notes a task of `endings.add`, whose permits `limited.free_permits` will free.
  function limited.add(task)
    local lane_name = task.lane
    -- A plain limit does not coalesce, so there is no run to record.
    local has_plain_limit = lane_name and plain_limit and is_lane_of(lane_name, plain_limit)
    if not has_plain_limit then
      local has_run = task.outcome and task.outcome ~= 'cancelled'
      if has_run then note_run(task) end
    end

    -- The lane's name comes from the task's permit, which may be damaged. The rules need only the task's id.
    local may_be_holder = has_plain_limit or (lane_name and is_lane_name(lane_name))
    if may_be_holder then
      local at = #holder_ids + 1
      holder_ids[at] = task.id
      holder_entries[at] = task.entry
      holder_lanes[at] = lane_name
      holder_limits[at] = has_plain_limit and plain_limit or limit_of_lane(lane_name)
    else
      other_ids[#other_ids + 1] = task.id
    end
  end

  -- Forgets the noted runs if deleting this many entries empties the stream: no older task can then be on its way through it.
  function limited.forget_runs_if_drained(deleted_count)
    if #noted_lanes == 0 or stream_length > deleted_count then return end
    for _, lane in ipairs(noted_lanes) do
      -- The run is still needed if a retry whose key no instance could read yet may belong to this lane.
      if not awaits_keyless(queue.opened_limits, lane) then lane.newest = nil end
    end
  end

  -- Frees the permits of all noted tasks. `pass_permits` is `hand_over`, which adds the tasks that it cannot handle to
  -- `other_ids`.
  function limited.free_permits(limits, pass_permits)
    local holders = {ids = holder_ids, entries = holder_entries, lanes = holder_lanes, limits = holder_limits}
    if #holder_ids > 0 then pass_permits(limits, holders, other_ids) end
    for _, id in ipairs(other_ids) do limits.task_ended(id) end
  end

  -- Writes which of the noted lanes have dead letters.
  function limited.commit_dead_keys()
    if dead_keys and #noted_lanes > 0 then dead_keys.commit() end
  end
  return limited
end

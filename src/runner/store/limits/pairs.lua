-- A task with both keyed limits takes their two permits together, or it would hold back tasks that share only one of its keys.
-- It waits in the line of whichever is full, and may have to change lines.
--
-- So that a whole backlog does not change lines, the task first needs a permit of its *pair's* lane, which is a further key of
-- its concurrency limit. While it waits, its first two lanes are therefore the pair's lane and the full one.
--
-- The keyed limits are `concurrency_by` and `rate_limit_by`, and a *lane* is one key of a limit. A task has the permits of the
-- first `task.passed` of its at most four lanes. `permits.release(task, 0)` gives them all back.
--#include "lane_name.lua"
--#include "line.lua"
--#include "task_record.lua"

local function open_key_pairs(records, permits)
  local key_pairs = {}

  -- Whether the task has yet to take two permits together.
  function key_pairs.applies_to(task)
    if task.passed >= 2 then return false end
    -- Its first lane is a pair's lane, so it already waits for both.
    if split_pair(task.lanes[1]) then return true end
    local has_both_keys = position_of_lane(task.lanes[2]) == KEYED_RATE
    -- A concurrency limit of 1 keeps the order, so it has to hold back the other tasks of its key.
    return has_both_keys and records.limit_of(task.lanes[1]).burst ~= 1
  end

  local function replace_first_lanes(task, first, second) permits.set_lanes(task, {first, second, task.lanes[3], task.lanes[4]}) end

  -- Puts the task into the line of the full lane. If it cannot get a permit of its pair's lane, it waits in that line instead.
  local function wait_for(task, pair_lane, full_name)
    replace_first_lanes(task, pair_lane.name, full_name)
    if task.passed == 0 and permits.is_free(pair_lane) then permits.grant(pair_lane, task) end
    join_line(records, records.lane(next_lane(task)), task)
  end

  -- Exchanges any permit of the pair's lane for those of the two keyed lanes.
  local function grant_both(task, first, second)
    permits.release(task, 0)
    replace_first_lanes(task, first, second)
    permits.grant(records.lane(first), task)
    permits.grant(records.lane(second), task)
  end

  -- Gives the task both permits and returns true, or puts it into a line and returns false. `turn` is the lane whose line it
  -- has just left, if any. There it may go ahead of the tasks that still wait.
  function key_pairs.pass(task, turn)
    local first, second = split_pair(task.lanes[1])
    if not first then
      -- It has not waited as a pair yet. If it has the first permit alone, it gives that back, but keeps its turn.
      first, second = task.lanes[1], task.lanes[2]
      if task.passed == 1 then turn = records.lane(first) end
      permits.release(task, 0)
    end

    for _, name in ipairs({first, second}) do
      if not permits.is_free(records.lane(name), turn) then
        wait_for(task, records.lane(pair_name(first, second)), name)
        return false
      end
    end
    grant_both(task, first, second)
    return true
  end

  return key_pairs
end

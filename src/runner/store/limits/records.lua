-- Loads the records of a queue's limits. Each is read once and then changed in memory, until writer.lua saves them all.
--
-- A *lane* is one key of a limit. A *held-back* task waits for one outside the stream, so its record keeps its entry's
-- `fields`. An *admitted* task is in the stream, and has a *check*: a time at which repair.lua verifies that it still exists.
-- A lane's *holder* is its last admitted task, for as long as that task's entry id and check are stored under the lane's name.
--#include "../../../lua/time.lua"
--#include "../includes/emptied.lua"
--#include "lane_name.lua"
--#include "lane_record.lua"
--#include "limit_record.lua"
--#include "scores.lua"
--#include "task_record.lua"

local function limit_records(keys)
  local now = server_micros()
  local records = {
    keys = keys,
    now = now,
    -- The loaded records, by name or id. A removed task is false.
    limits = {},
    lanes = {},
    tasks = {},
    -- The loaded lanes again, in a list for each position up to `LAST_POSITION`.
    lanes_at = {{}, {}, {}, {}},
    -- Changes to `limit-checks`, to `limit-held` and to the fields that are stored apart. False removes a member.
    checks = {},
    held = {},
    apart = {},
    -- The score in `limit-checks` for a task that is admitted now.
    first_check = to_score(now + FIRST_CHECK),
    -- How often `peek` was called.
    peeks = 0,
  }
  local limits = records.limits
  local lanes = records.lanes
  local tasks = records.tasks

  function records.limit(name)
    if not limits[name] then limits[name] = decode_limit(redis.call('HGET', keys.limits, name)) end
    return limits[name]
  end

  -- Loads a lane's limit, but not the lane.
  function records.limit_of(lane_name)
    -- This saves parsing the name.
    if lanes[lane_name] then return lanes[lane_name].limit end
    return records.limit(limit_of_lane(lane_name))
  end

  function records.all_limits()
    local names_and_values = call_or({}, 'HGETALL', keys.limits)
    local all = {}
    for i = 1, #names_and_values, 2 do table.insert(all, records.limit(names_and_values[i])) end
    return all
  end

  function records.count_held_back()
    local count = 0
    for _, limit in ipairs(records.all_limits()) do count = count + limit.waiting end
    return math.floor(count)
  end

  -- Loads a lane, or creates it.
  function records.lane(name)
    if lanes[name] then return lanes[name] end
    local limit = records.limit(limit_of_lane(name))
    local stored = redis.call('HGET', keys.lanes, name)
    -- `users` counts the records that need the limit.
    if not stored then limit.users = limit.users + 1 end

    local lane = decode_lane(stored, limit, now)
    lane.name = name
    lane.position = position_of_lane(name)
    lane.is_pair = split_pair(name) ~= nil
    lanes[name] = lane
    table.insert(records.lanes_at[lane.position], lane)
    return lane
  end

  local function read_task(id)
    local stored = redis.call('HGET', keys.tasks, id)
    return stored and decode_task(id, stored)
  end

  -- Makes a lane's holder an ordinary admitted task, with a check of its own. Its record may still say that it is held back,
  -- since hand_over.lua changes only the lane.
  local function detach_holder(lane, task)
    task.entry = lane.entry
    task.passed = 1
    task.fields = nil
    task.before = nil
    task.after = nil
    records.checks[task.id] = records.first_check

    -- The lane now has no holder. False makes the writer remove the lane's check.
    lane.entry = false
    records.checks[lane.name] = false
  end

  -- Loads a task, so that it will be saved. A holder becomes an ordinary admitted task. Returns false if it has no record.
  function records.task(id)
    if tasks[id] ~= nil then return tasks[id] end
    local task = read_task(id)
    if not task then return false end

    -- Only a task with one lane can be a holder.
    if #task.lanes == 1 then
      local lane = records.lane(task.lanes[1])
      if has_holder(lane) and lane.latest == id then detach_holder(lane, task) end
    end
    tasks[id] = task
    return task
  end

  -- Reads a task that the caller will not change, so that it need not be saved. Returns false if it has no record.
  function records.peek(id)
    records.peeks = records.peeks + 1
    if tasks[id] ~= nil then return tasks[id] end
    return read_task(id)
  end

  -- Creates a task without lanes. `entry` is the id of its present entry. `first_entry` decides its place among waiting tasks,
  -- and is only needed if the task had an earlier entry.
  function records.new_task(id, entry, first_entry)
    tasks[id] = {id = id, entry = entry, first_entry = first_entry or entry, lanes = {}, passed = 0}
    return tasks[id]
  end

  -- Holds a task back: its record keeps its `fields`, in a form that task_record.lua describes, until `take_fields`.
  function records.hold_back(task, fields) task.fields = fields end

  -- The list of a held-back task's fields and values.
  function records.list_fields(task) return load_fields(keys.tasks, task.id, task.fields) end

  -- Removes a held-back task's fields from its record, and returns them as a list of fields and values for a stream entry. The
  -- task then no longer counts as held back.
  function records.take_fields(task)
    local list = records.list_fields(task)
    -- Large fields are stored under a name of their own in the hash. False makes the writer delete them.
    if is_stored_apart(task.fields) then records.apart[apart_name(task.id)] = false end
    task.fields = nil
    return list
  end

  return records
end

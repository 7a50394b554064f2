-- The tasks whose key no instance could read yet. ../coalesce.rs has the design.

-- The name of their limit. No task has an empty name.
local KEYLESS = '\t1'
-- For how many µs a key's last run is kept for them: twice as long as a task waits for an instance that can read it.
local KEYLESS_WAIT = 7200000000

local function keyless_lane(task_name) return KEYLESS .. task_name end

local function is_keyless(task) return string.sub(task.lanes[1] or '', 1, #KEYLESS) == KEYLESS end

-- Whether a keyless task may turn out to have this lane's key, and to be older than its last run.
local function awaits_keyless(limits, lane)
  return limits.now - lane.ended_at < KEYLESS_WAIT
    and redis.call('HGET', limits.keys.lanes, keyless_lane(string.match(lane.name, '^[^\t]*')))
end

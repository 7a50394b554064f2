-- A *keyless* task is one whose key no instance could read yet. ../coalesce.rs has the design.
--
-- A *lane* is the record of one coalescing key. An instance *refuses* a keyless task, and notes the time in the hash `history`.
--#include "../limits/lane_name.lua"

-- The history's field with the Unix second at which such a task was last refused. It takes the name of a limit or a lane.
local function keyless_field(name) return 'keyless:' .. task_of_lane(name) end

-- Whether a lane has to remember its last run, since an older keyless task may turn out to have its key. `has_entries` says
-- whether the stream has unfinished ones.
local function awaits_keyless(limits, lane, has_entries)
  -- Without this bound on a limit's lanes and tasks, one bad payload could fill the server.
  local MOST_USERS = 1000
  if lane.limit.users >= MOST_USERS then return false end

  -- An error, such as a key of the wrong type, counts as no refusal.
  local refused_second = tonumber(redis.pcall('HGET', limits.keys.history, keyless_field(lane.name)))
  if not refused_second then return false end

  -- Both the run and the refusal have to be recent.
  local age_us = limits.now - math.min(lane.ended_at, refused_second * 1000000)
  if age_us >= KEYLESS_WAIT_MS * 1000 then return false end

  -- The keyless task can only be in the stream or among the retries.
  return has_entries or redis.call('EXISTS', limits.keys.retries) == 1
end

-- The tasks whose key no instance could read yet. ../coalesce.rs has the design.

-- A key's last run is not kept for them while its limit has this many lanes and tasks, or one bad payload could fill the server.
local KEYLESS_MOST_USERS = 1000

-- The history's field with the last refusal of such a task. It takes the name of a limit or a lane.
local function keyless_field(name) return 'keyless:' .. string.match(name, '^[^\t]*') end

-- Whether a keyless task may turn out to have this lane's key, and to be older than its last run. `has_entries` says whether
-- the stream has unfinished ones.
local function awaits_keyless(limits, lane, has_entries)
  if lane.limit.users >= KEYLESS_MOST_USERS then return false end
  -- A history of another type holds up no task.
  local refused_at = tonumber(redis.pcall('HGET', limits.keys.history, keyless_field(lane.name)))
  return refused_at and limits.now - math.min(lane.ended_at, refused_at * 1000000) < KEYLESS_WAIT_MS * 1000
    and (has_entries or redis.call('EXISTS', limits.keys.retries) == 1)
end

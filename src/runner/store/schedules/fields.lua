-- The layout of a queue's two hashes of schedules. One has the schedules that instances *declare* in their code, and the other
-- those that clients have *stored*.
--
-- A schedule has one field `<kind>:<name>` for each of these kinds. Times are Unix ms.
--   timing    its cron expression and zone, or its interval
--   missed    its policy for missed runs
--   message   its task's message
--   done      the time up to which all occurrences have been handled
--   last      the id of its latest task
--   paused    1 while it is paused
-- A declared schedule also has:
--   declared  since when an instance declares it
--   retired   in place of `declared`, since when no live instance declares it
--   revived   when an instance declared it again
-- A stored schedule also has:
--   declared  its *version*: the time of its last change, and always larger than the version before
--   claim     `<Unix µs>-<random number>`, while a client moves it to this queue (see moves.rs)
--   trace     `<claim> <done> <version> <paused: 1 or 0> <timing>`, its progress when a client moved it out of this queue
--
-- Two fields belong to no schedule:
--   stored    the *marker*: 1 in the hash of the declared schedules, while the queue has stored ones
--   leaders   in the hash of the stored schedules; left by formats 11 to 16. It is deleted with the last schedule.
--#include "../../../lua/time.lua"

local MARKER_FIELD = 'stored'
local LEADERS_FIELD = 'leaders'
-- The value of the marker, and of a field `paused`.
local FLAG_SET = '1'

local function timing_field(name) return 'timing:' .. name end
local function missed_field(name) return 'missed:' .. name end
local function message_field(name) return 'message:' .. name end
local function done_field(name) return 'done:' .. name end
local function last_task_field(name) return 'last:' .. name end
local function paused_field(name) return 'paused:' .. name end
local function declared_field(name) return 'declared:' .. name end
local function retired_field(name) return 'retired:' .. name end
local function revived_field(name) return 'revived:' .. name end
local function claim_field(name) return 'claim:' .. name end
local function trace_field(name) return 'trace:' .. name end

-- A stored schedule keeps its version in the field `declared`.
local function version_field(name) return 'declared:' .. name end

-- Returns the field of any kind for a name.
local function join_field(kind, name) return kind .. ':' .. name end

-- Returns the kind and the name in a field, or nil for a field without a name, such as the marker.
local function split_field(field) return string.match(field, '^(%a+):(.*)$') end

-- Returns all the fields that a retired schedule can have.
local function fields_of_retired(name)
  return timing_field(name), missed_field(name), message_field(name), done_field(name),
    retired_field(name), revived_field(name), last_task_field(name), paused_field(name)
end

-- Returns all the fields that a stored schedule can have, apart from its claim and its trace.
local function fields_of_stored(name)
  return timing_field(name), missed_field(name), message_field(name), done_field(name),
    version_field(name), last_task_field(name), paused_field(name)
end

-- Reads the definitions and the states of these declared schedules. Stores each value that exists as `values[kind][name]`.
-- `values[kind]` must give a table for every kind.
local function read_declared_schedules(hash, names, values)
  for _, kind in ipairs({'timing', 'missed', 'message', 'done', 'declared', 'retired'}) do
    local fields = {}
    for i = 1, #names do fields[i] = join_field(kind, names[i]) end

    local found = redis.call('HMGET', hash, unpack(fields))
    -- HMGET gives false for a missing field, which is stored as nil.
    local by_name = values[kind]
    for i = 1, #names do by_name[names[i]] = found[i] or nil end
  end
end

-- Reads a stored schedule, and the claim on its name. A value that is missing is false or nil.
local function read_stored_schedule(hash, name)
  local values = redis.call('HMGET', hash, timing_field(name), missed_field(name), message_field(name), done_field(name),
    version_field(name), paused_field(name), claim_field(name))
  return {
    timing = values[1],
    missed = values[2],
    message = values[3],
    done = tonumber(values[4]),
    version = tonumber(values[5]),
    is_paused = values[6],
    claim = values[7],
  }
end

-- Writes a stored schedule's definition, progress and version.
local function write_stored_schedule(hash, name, schedule)
  redis.call('HSET', hash,
    timing_field(name), schedule.timing,
    missed_field(name), schedule.missed,
    message_field(name), schedule.message,
    done_field(name), digits(schedule.done),
    version_field(name), digits(schedule.version))
end

-- Reads a stored schedule as a row for stored.rs: the values of `fields_of_stored`, and then the name.
-- Returns the row, and its approximate size in bytes.
local function read_stored_row(hash, name)
  local row = redis.call('HMGET', hash, fields_of_stored(name))
  row[#row + 1] = name

  local timing = row[1] or ''
  local message = row[3] or ''
  return row, #name + #timing + #message
end

-- Returns a claim that no other client has. `seed` is a random number.
local function new_claim(seed) return digits(server_micros()) .. '-' .. seed end

-- Records a stored schedule's progress in a trace, for the client with this claim, and returns the trace.
-- If the schedule is already gone, it returns the trace of an earlier move, or false.
local function leave_trace(hash, name, claim)
  local timing, done, version, is_paused, earlier_trace = unpack(redis.call('HMGET', hash,
    timing_field(name), done_field(name), version_field(name), paused_field(name), trace_field(name)))
  local exists = timing and done and version
  if not exists then return earlier_trace end

  local paused = is_paused and '1' or '0'
  local trace = table.concat({claim, done, version, paused, timing}, ' ')
  redis.call('HSET', hash, trace_field(name), trace)
  return trace
end

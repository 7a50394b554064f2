-- Adds the due tasks of some schedules to the stream, and records up to when each schedule is done. run.rs has the budget.
-- KEYS: those of `fence`; then declared schedules, stream; for stored schedules, their hash and their due times; and both keys of
-- each lock that this script takes.
-- ARGV: those of `fence`, a seed for ids, and whether the schedules are stored ones (1 or 0). Then for each schedule: its name,
-- its version and next score (which count only if it is stored), up to when it was done, up to when it is done now, message, the
-- times at which its tasks were due (separated by spaces), the value of its lock (empty to take none), for how many ms that
-- lasts, whether to wait for an earlier task of the schedule (1 or 0), and how the values of the schedule's locks begin.
-- Returns for each schedule one of these, or the server's error:
-- 'done';
-- 'duplicate' if an earlier task of the schedule holds the lock: none is added, and the schedule advances unless it waits;
-- 'busy' if any other task holds the lock, in which case the schedule stays due;
-- 'changed' if the schedule is no longer as it was read;
-- 'overridden' if it is stored and an instance declares its name, in which case it advances without a task.
--
-- Instances *declare* schedules in their code, and clients *store* others. A declared schedule is *retired* once no instance
-- declares it. A stored schedule's *namesake* is a declared or retired one with the same name.
--#include "../../../lua/time.lua"
--#include "../includes/append.lua"
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"
--#include "../locks/holder.lua"
--#include "../locks/rules.lua"
--#include "fields.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local queue = {stream = KEYS[4], seed = ARGV[4]}
local are_stored = ARGV[5] == '1'
local declared = KEYS[3]
local schedules = are_stored and KEYS[5] or declared
local due_index = are_stored and KEYS[6]
local next_lock_at = are_stored and 7 or 5
local ARGUMENTS_PER_SCHEDULE = 11

local has_checked_write = false
-- The new score and the name of each stored schedule that has advanced.
local new_scores = {}

-- Returns the schedule whose arguments start at this position. If it needs a lock, it gets the next two keys.
local function read_arguments(at)
  local schedule = {
    name = ARGV[at],
    version = ARGV[at + 1],
    next_score = ARGV[at + 2],
    done_before = ARGV[at + 3],
    done_now = ARGV[at + 4],
    message = ARGV[at + 5],
    due_times = ARGV[at + 6],
  }

  local lock_value = ARGV[at + 7]
  if lock_value ~= '' then
    schedule.lock = {
      shared_key = KEYS[next_lock_at],
      scoped_key = KEYS[next_lock_at + 1],
      value = lock_value,
      lasts = ARGV[at + 8],
      is_awaited = ARGV[at + 9] == '1',
      prefix = ARGV[at + 10],
    }
    next_lock_at = next_lock_at + 2
  end
  return schedule
end

-- Whether a schedule is still as the leader has read it.
local function is_unchanged(schedule)
  local name = schedule.name
  if not are_stored then
    local done, is_retired = unpack(redis.call('HMGET', schedules, done_field(name), retired_field(name)))
    return done == schedule.done_before and not is_retired
  end

  local done, version, is_paused =
    unpack(redis.call('HMGET', schedules, done_field(name), version_field(name), paused_field(name)))
  return done == schedule.done_before and version == schedule.version and not is_paused
end

-- Fails if the user may not record progress, by writing a value that is already there. Redis rolls nothing back, so this has to
-- come before the first task is added.
local function check_progress_access(schedule)
  redis.call('HSET', schedules, done_field(schedule.name), schedule.done_before)
  has_checked_write = true
end

-- Records that a schedule is done up to `done_now`, and the id of its latest task if one was added.
local function advance(schedule, last_id)
  local name = schedule.name
  if last_id then
    redis.call('HSET', schedules, done_field(name), schedule.done_now, last_task_field(name), last_id)
  else
    redis.call('HSET', schedules, done_field(name), schedule.done_now)
  end

  -- The namesake advances too, so that it does not repeat these occurrences if it is declared again.
  if schedule.has_retired_namesake then redis.call('HSET', declared, done_field(name), schedule.done_now) end
  -- One ZADD at the end of the script writes all the next due times.
  if are_stored then push_pair(new_scores, schedule.next_score, name) end
end

-- Handles a stored schedule whose name is also in the hash of the declared ones.
-- Returns 'overridden' or 'changed' if the stored schedule must add no task now, and otherwise nil.
local function yield_to_namesake(schedule)
  local name = schedule.name
  local is_declared, namesake_done = unpack(redis.call('HMGET', declared, declared_field(name), done_field(name)))
  if is_declared then
    advance(schedule)
    return 'overridden'
  end

  local retired_done = tonumber(namesake_done)
  if not retired_done then return nil end

  -- A stored and a retired schedule of one name share their progress, so that neither repeats an occurrence of the other.
  schedule.has_retired_namesake = true
  local is_behind = tonumber(schedule.done_before) < retired_done
  -- The stored one catches up, and the leader has to read it again. A time in the future is ignored: the clock was set back.
  if is_behind and retired_done <= server_millis() then
    redis.call('HSET', schedules, done_field(name), digits(retired_done))
    return 'changed'
  end
  return nil
end

-- Takes the lock of a schedule's unique task. Returns nil on success, and otherwise 'duplicate', 'busy' or the server's error.
local function take_lock(schedule)
  local lock = schedule.lock
  -- It picks the shared key, or the scoped key if a task of another scope holds the shared one. For a duplicate it picks none.
  local key = choose_lock(lock.shared_key, lock.scoped_key, lock.value)
  if not key then
    if not is_held_with(lock.shared_key, lock.scoped_key, lock.prefix) then return 'busy' end
    -- A schedule that does not wait for the lock skips these occurrences.
    if not lock.is_awaited then advance(schedule) end
    return 'duplicate'
  end

  -- The message tells the worker which key to release.
  if key == lock.scoped_key then schedule.message = with_lock(schedule.message, key) end
  local reply = redis.pcall('SET', key, lock.value, 'PX', lock.lasts)
  if reply.err then return reply end
  return nil
end

-- Adds a task for each due time, and advances the schedule. Returns 'done' or the server's error.
local function add_tasks(schedule)
  local last_id
  for due in string.gmatch(schedule.due_times, '%d+') do
    local reply = try_append(queue, next_id(queue), 'payload', schedule.message, 'due', due)
    -- If the server refuses any, it refuses the first one, and nothing has been added.
    local is_error = type(reply) == 'table'
    if is_error then return reply end
    last_id = reply
  end

  advance(schedule, last_id)
  return 'done'
end

-- Runs one schedule, and returns its result for the reply.
local function run(schedule)
  if not is_unchanged(schedule) then return 'changed' end
  -- Once for each call, this tests the permission to record progress, before any task is added.
  if not has_checked_write then check_progress_access(schedule) end

  if are_stored then
    local result = yield_to_namesake(schedule)
    if result then return result end
  end
  if schedule.lock then
    local failure = take_lock(schedule)
    if failure then return failure end
  end
  return add_tasks(schedule)
end

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local results = {}
for at = 6, #ARGV, ARGUMENTS_PER_SCHEDULE do
  local schedule = read_arguments(at)
  results[#results + 1] = run(schedule)
end
call_in_parts('ZADD', due_index, new_scores)
return results

-- Adds the due tasks of some schedules to the stream, and records up to when each schedule is done. run.rs has the budget.
-- KEYS: those of `fence`; then declared schedules, stream; for stored schedules, their hash and their due times; and both keys of
-- each lock that this script takes.
-- ARGV: those of `fence`, a seed for ids, and whether the schedules are stored ones (1 or 0). Then for each schedule: its name,
-- its version and next score (which count only if it is stored), up to when it was done, up to when it is done now, message, the
-- times at which its tasks were due (separated by spaces), the value of its lock (empty to take none), for how many ms that
-- lasts, and whether to wait for it (1 or 0).
-- Returns for each schedule one of these, or the server's error:
-- 'done';
-- 'duplicate' if another task holds the lock, in which case none is added, and the schedule advances unless it waits;
-- 'changed' if the schedule is no longer as it was read;
-- 'overridden' if it is stored and an instance declares its name, in which case it advances without a task.
--#include "../../../lua/time.lua"
--#include "../includes/append.lua"
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"
--#include "../locks/rules.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local declared, stream, are_stored = KEYS[3], KEYS[4], ARGV[5] == '1'
local schedules, due_index = are_stored and KEYS[5] or declared, are_stored and KEYS[6]
local queue = {stream = stream, seed = ARGV[4]}
local next_key, may_write, scores = are_stored and 7 or 5, false, {}

local function is_unchanged(name, version, done_before)
  if not are_stored then
    local done, retired = unpack(redis.call('HMGET', schedules, 'done:' .. name, 'retired:' .. name))
    return done == done_before and not retired
  end
  local done, current, paused = unpack(redis.call('HMGET', schedules, 'done:' .. name, 'declared:' .. name, 'paused:' .. name))
  return done == done_before and current == version and not paused
end

-- For a stored schedule: whether an instance declares its name, and otherwise up to when a retired one of that name is done.
local function read_namesake(name)
  if not are_stored then return false end
  local is_declared, done = unpack(redis.call('HMGET', declared, 'declared:' .. name, 'done:' .. name))
  return is_declared, not is_declared and tonumber(done)
end

local function run(name, version, score, done_before, done_now, message, due_times, lock_value, lasts, waits)
  local shared_lock, scoped_lock
  if lock_value ~= '' then
    shared_lock, scoped_lock = KEYS[next_key], KEYS[next_key + 1]
    next_key = next_key + 2
  end

  local done_field = 'done:' .. name
  if not is_unchanged(name, version, done_before) then return 'changed' end
  if not may_write then
    -- Redis rolls nothing back, so this is tried first with what is there: a missing permission fails here.
    redis.call('HSET', schedules, done_field, done_before)
    may_write = true
  end

  -- A stored and a retired schedule of one name share their progress, so that neither repeats an occurrence of the other.
  local is_overridden, retired_done = read_namesake(name)
  if retired_done and retired_done > tonumber(done_before) and retired_done <= server_millis() then
    redis.call('HSET', schedules, done_field, digits(retired_done))
    return 'changed'
  end
  local function advance(...)
    redis.call('HSET', schedules, done_field, done_now, ...)
    if retired_done then redis.call('HSET', declared, done_field, done_now) end
    if are_stored then push_pair(scores, score, name) end
  end
  if is_overridden then
    advance()
    return 'overridden'
  end

  if shared_lock then
    local lock = choose_lock(shared_lock, scoped_lock, lock_value)
    if not lock then
      if waits ~= '1' then advance() end
      return 'duplicate'
    end
    if lock == scoped_lock then message = with_lock(message, lock) end
    local taken = redis.pcall('SET', lock, lock_value, 'PX', lasts)
    if taken.err then return taken end
  end

  local id
  for due in string.gmatch(due_times, '%d+') do
    id = try_append(queue, next_id(queue), 'payload', message, 'due', due)
    -- If the server refuses any, it refuses the first one, and nothing has been added.
    if type(id) == 'table' then return id end
  end
  if id then advance('last:' .. name, id) else advance() end
  return 'done'
end

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local results = {}
for i = 6, #ARGV, 10 do results[#results + 1] = run(unpack(ARGV, i, i + 9)) end
call_in_parts('ZADD', due_index, scores)
return results

-- Adds the due tasks of some schedules to the stream, and records up to when each schedule is done. run.rs has the budget.
-- KEYS: those of `fence`; then schedules, stream, and both keys of each lock that this script takes.
-- ARGV: those of `fence`, and a seed for ids. Then for each schedule: its name, up to when it was done, up to when it is done
-- now, message, the times at which its tasks were due (separated by spaces), the value of its lock (empty to take none), for
-- how many ms that lasts, and whether to wait for it (1 or 0).
-- Returns for each schedule 'done'; 'duplicate' if another task holds the lock, in which case none is added, and the schedule
-- advances unless it waits; 'changed' if the schedule has advanced or was retired since it was read; or the server's error.
--#include "../includes/append.lua"
--#include "../includes/fence.lua"
--#include "../locks/rules.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local schedules, stream = KEYS[3], KEYS[4]
local queue = {stream = stream, seed = ARGV[4]}
local next_key, may_write = 5, false

local function run(name, done_before, done_now, message, due_times, lock_value, lasts, waits)
  local shared_lock, scoped_lock
  if lock_value ~= '' then
    shared_lock, scoped_lock = KEYS[next_key], KEYS[next_key + 1]
    next_key = next_key + 2
  end

  local done_field = 'done:' .. name
  local done, retired = unpack(redis.call('HMGET', schedules, done_field, 'retired:' .. name))
  if done ~= done_before or retired then return 'changed' end
  if not may_write then
    -- Redis rolls nothing back, so this is tried first with what is there: a missing permission fails here.
    redis.call('HSET', schedules, done_field, done)
    may_write = true
  end

  if shared_lock then
    local lock = choose_lock(shared_lock, scoped_lock, lock_value)
    if not lock then
      if waits ~= '1' then redis.call('HSET', schedules, done_field, done_now) end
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
  if id then
    redis.call('HSET', schedules, done_field, done_now, 'last:' .. name, id)
  else
    redis.call('HSET', schedules, done_field, done_now)
  end
  return 'done'
end

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local results = {}
for i = 5, #ARGV, 8 do results[#results + 1] = run(unpack(ARGV, i, i + 7)) end
return results

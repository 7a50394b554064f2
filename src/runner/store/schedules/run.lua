-- Adds the tasks of a schedule that are due to the stream, and records up to when it is done.
-- KEYS: those of `fence`; then schedules, stream, and both keys of the lock if this script takes one.
-- ARGV: those of `fence`, and a seed for ids; then the schedule's name, up to when it was done, up to when it is done now,
-- message, the value of the lock and for how many ms it lasts, whether to wait for the lock (1 or 0), then the times at
-- which the tasks were due.
-- Returns 'done'; 'duplicate' if another task holds the lock, in which case none is added, and the schedule advances unless
-- it waits; or 'changed' if the schedule has advanced or was retired since it was read.
--#include "../includes/append.lua"
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"
--#include "../locks/rules.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local schedules, stream, shared_lock, scoped_lock = unpack(KEYS, 3, 6)
local name, done_before, done_now, message, lock_value, lasts = unpack(ARGV, 5, 10)
local queue = {stream = stream, seed = ARGV[4]}
local waits, due_times = ARGV[11] == '1', slice(ARGV, 12)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local done, retired = unpack(redis.call('HMGET', schedules, 'done:' .. name, 'retired:' .. name))
if done ~= done_before or retired then return 'changed' end
-- Redis rolls nothing back, so this is tried first with what is there: a missing right fails here.
redis.call('HSET', schedules, 'done:' .. name, done)
if shared_lock then
  local lock = choose_lock(shared_lock, scoped_lock, lock_value)
  if not lock then
    if not waits then redis.call('HSET', schedules, 'done:' .. name, done_now) end
    return 'duplicate'
  end
  if lock == scoped_lock then message = with_lock(message, lock) end
  redis.call('SET', lock, lock_value, 'PX', lasts)
end
for _, due in ipairs(due_times) do
  local id = try_append(queue, next_id(queue), 'payload', message, 'due', due)
  -- If the server refuses any, it refuses the first one, and nothing has been added.
  if type(id) == 'table' then return id end
  redis.call('HSET', schedules, 'last:' .. name, id)
end
redis.call('HSET', schedules, 'done:' .. name, done_now)
return 'done'

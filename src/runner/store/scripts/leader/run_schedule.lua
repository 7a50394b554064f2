-- Adds the tasks of a schedule that are due to the stream, and records up to when it is done.
-- KEYS[3..]: schedules, stream, and both keys of the lock if this script takes one.
-- ARGV[3..]: the schedule's name, up to when it was done, up to when it is done now, message, the value of the lock and
-- for how many ms it lasts, whether to wait for the lock (1 or 0), then the times at which the tasks were due.
-- Returns 'done'; 'held' if another task holds the lock, in which case none is added, and the schedule advances unless
-- it waits; or 'changed' if the schedule has advanced or was retired since it was read.
if not leads() then return redis.status_reply('NOTLEADER') end
local schedules, stream, name, message = KEYS[3], KEYS[4], ARGV[3], ARGV[6]
local done, retired = unpack(redis.call('HMGET', schedules, 'done:' .. name, 'retired:' .. name))
if done ~= ARGV[4] or retired then return 'changed' end
-- Redis rolls nothing back, so this is tried first with what is there: a missing right fails here.
redis.call('HSET', schedules, 'done:' .. name, done)
if KEYS[5] then
  local lock = choose_lock(KEYS[5], KEYS[6], ARGV[7])
  if not lock then
    if ARGV[9] == '0' then redis.call('HSET', schedules, 'done:' .. name, ARGV[5]) end
    return 'held'
  end
  if lock == KEYS[6] then message = with_lock(message, lock) end
  redis.call('SET', lock, ARGV[7], 'PX', ARGV[8])
end
for i = 10, #ARGV do
  local id = append_task(stream, {'payload', message, 'due', ARGV[i]})
  -- If the server refuses any, it refuses the first one, and nothing has been added.
  if type(id) == 'table' then return id end
  redis.call('HSET', schedules, 'last:' .. name, id)
end
redis.call('HSET', schedules, 'done:' .. name, ARGV[5])
return 'done'

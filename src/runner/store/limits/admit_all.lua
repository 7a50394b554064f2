-- Moves one step of the held-back tasks to the stream, without permits.
-- KEYS: stream, the limits' keys.
-- Returns how many tasks were held back before and after.
local limits, tasks_left, bytes_left, before = open_limits(KEYS[1], 2), 1000, 1048576, '+'
local count = limits.count_held_back()
limits.check_access()
while tasks_left > 0 and bytes_left > 0 do
  -- Backwards, since a task in a later lane is ahead of those that wait for its key.
  local name = redis.call('ZRANGE', limits.keys.held, before, '-', 'BYLEX', 'REV', 'LIMIT', 0, 1)[1]
  if not name then break end
  local lane = limits.lane(name)
  before, tasks_left = '(' .. name, tasks_left - 1
  while lane.first and limits.task(lane.first) and tasks_left > 0 and bytes_left > 0 do
    local fields = limits.remove(limits.task(lane.first))
    redis.call('XADD', KEYS[1], '*', unpack(fields))
    tasks_left, bytes_left = tasks_left - 1, bytes_left - size_of_fields(fields)
  end
end
limits.commit(true)
return {count, limits.count_held_back()}

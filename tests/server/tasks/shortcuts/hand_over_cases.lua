-- When `hand_over` passes a permit on, and when it must leave that to the rules.
local cases = require('cases')
local queue = require('queue')

local taken, declined = cases.taken, cases.declined
local SERIAL = {name = 'sync', per_key = 1}
local TWO_AT_ONCE = {name = 'sync', per_key = 2}

for name, options in pairs({
  ['plain tasks'] = {},
  ['tasks with headers'] = {has_headers = true},
  ['tasks with locks'] = {is_unique = true},
  ['tasks with results'] = {tag = '3600000'},
  ['tasks whose fields are stored apart'] = {kilobytes = 2},
}) do
  taken('two lines of ' .. name .. ', to their ends', 2, function()
    queue.dispatch(SERIAL, 'aaabbb', options)
    queue.finish(queue.fetch())
    queue.finish(queue.fetch())
  end)
end

taken('lanes of different limits', 3, function()
  queue.dispatch({name = 'resync', per_key = 1}, 'aa')
  queue.dispatch(SERIAL, 'aa')
  queue.dispatch({name = 'export', total = 2}, 'abcd')
  queue.finish(queue.fetch())
end)

taken("a limit whose name ends with the previous one's", 2, function()
  queue.dispatch(SERIAL, 'aa')
  queue.dispatch({name = 'resync', per_key = 1}, 'aa')
  queue.finish(queue.fetch())
end)

taken('a stream that is ahead of the clock', 2, function()
  queue.dispatch(SERIAL, 'aabb')
  queue.skip_ids('5000000000000-0')
  queue.finish(queue.fetch())
end)

declined('no task waits', function()
  queue.dispatch(SERIAL, 'a')
  queue.finish(queue.fetch())
end)

declined('another task is the holder', function()
  queue.dispatch(TWO_AT_ONCE, 'aaa')
  queue.finish(queue.fetch(1))
end)

declined("the id of the holder's entry begins with that of the ended one", function()
  queue.skip_ids('5000000000000-0')
  queue.dispatch(TWO_AT_ONCE, 'a')
  local first = queue.fetch()[1]
  queue.skip_ids(first.entry .. '0')
  queue.dispatch(TWO_AT_ONCE, 'aa')
  queue.finish({first})
end)

declined('the holder has become an ordinary task', function()
  queue.dispatch(SERIAL, 'aa')
  queue.wait(2000)
  queue.check_permits()
  queue.finish(queue.fetch())
end)

declined('a follow-up has joined the line in the same call', function()
  queue.dispatch(SERIAL, 'aa')
  local holder = queue.fetch()[1]
  queue.add_follow_up(holder, SERIAL, 'a')
  queue.finish({holder})
end)

declined('the limit was lowered', function()
  queue.dispatch(TWO_AT_ONCE, 'aaa')
  queue.run_timers(SERIAL)
  queue.finish({queue.fetch()[2]})
end)

declined('the limit was lowered from 10 to 1', function()
  queue.dispatch({name = 'sync', per_key = 10}, string.rep('a', 11))
  queue.run_timers(SERIAL)
  queue.finish({queue.fetch()[10]})
end)

declined('the limit was raised, and the lane has had no visit since', function()
  queue.dispatch(SERIAL, 'aaa')
  queue.append(SERIAL, 'b')
  local tasks = queue.fetch()
  queue.start(tasks[2], TWO_AT_ONCE)
  queue.finish({tasks[1]})
end)

declined('the next task has a second limit', function()
  queue.dispatch(SERIAL, 'a')
  queue.dispatch({name = 'sync', per_key = 1, total = 1}, 'ba')
  queue.finish(queue.fetch(1))
end)

-- The line forms before the task coalesces, since a coalescing dispatch would load the holder. So would any other outcome.
declined('the next task is in its quiet time', function()
  local debounced = {name = 'sync', coalesce = '500,2000'}
  queue.dispatch(SERIAL, 'aa')
  local holder = queue.fetch()[1]
  queue.run_timers(debounced)
  queue.dispatch(debounced, 'a')
  holder.outcome = 'cancelled'
  queue.finish({holder})
end)

declined("the lane's record is lost", function()
  queue.dispatch(SERIAL, 'aa')
  redis.call('DEL', 'lanes')
  queue.finish(queue.fetch())
end)

declined("the next task's record is lost", function()
  local ids = queue.dispatch(SERIAL, 'aa')
  redis.call('HDEL', 'tasks', ids[2])
  queue.finish(queue.fetch())
end)

for _, rest in ipairs({'', ' junk'}) do
  declined("the lane's record has only its entry and '" .. rest .. "', and its task's record is lost", function()
    queue.dispatch(SERIAL, 'a')
    local holder = queue.fetch()[1]
    redis.call('HSET', 'lanes', 'sync\t1"a"', holder.entry .. rest)
    redis.call('DEL', 'tasks')
    queue.finish({holder})
    assert(redis.call('XLEN', 'stream') == 0, 'the task has not ended')
  end)
end

declined("the next task's record has false for its fields", function()
  local ids = queue.dispatch(SERIAL, 'aa')
  redis.call('HSET', 'tasks', ids[2], cmsgpack.pack(false, false, 0, nil, nil, nil, false, 'sync\t1"a"'))
  queue.finish(queue.fetch())
  assert(redis.call('XLEN', 'stream') == 0, 'the task has not ended')
end)

declined("a cancelled task's records are lost, and its limit's record is damaged", function()
  queue.dispatch(SERIAL, 'a')
  local holder = queue.fetch()[1]
  holder.outcome = 'cancelled'
  redis.call('DEL', 'lanes', 'tasks')
  redis.call('HSET', 'limits', 'sync\t1', 'junk')
  queue.finish({holder})
  assert(redis.call('XLEN', 'stream') == 0, 'the task has not ended')
end)

declined("a cancelled task is not the holder, its record is lost, and its limit's record is damaged", function()
  local ids = queue.dispatch(TWO_AT_ONCE, 'aa')
  local first = queue.fetch()[1]
  first.outcome = 'cancelled'
  redis.call('HDEL', 'tasks', ids[1])
  redis.call('HSET', 'limits', 'sync\t1', 'junk')
  queue.finish({first})
  assert(redis.call('XLEN', 'stream') == 1, 'the task has not ended')
end)

declined("a cancelled task's permit is damaged", function()
  queue.dispatch(SERIAL, 'aa')
  local holder = queue.fetch()[1]
  holder.outcome = 'cancelled'
  holder.admitted_lanes = '1 0 1 junk\n'
  queue.finish({holder})
  assert(#queue.fetch() == 1, 'the next task is still held back')
end)

return cases.faults

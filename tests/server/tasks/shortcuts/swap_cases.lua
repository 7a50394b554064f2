-- When `swap_tasks` replaces a task, and when it must leave that to the rules.
local cases = require('cases')
local queue = require('queue')
local server = require('server')

local taken, declined = cases.taken, cases.declined
local LATEST = {name = 'sync', coalesce = '0,0'}
local DEBOUNCED = {name = 'sync', coalesce = '500,2000'}
local CAPPED = {name = 'sync', coalesce = '0,0', total = 1}
-- The same task before it coalesced.
local SERIAL = {name = 'sync', per_key = 1}

-- Leaves a task of the key `a` in the stream, and returns its id.
local function put_in_stream(kind, options) return queue.dispatch(kind, 'a', options)[1] end

-- Leaves a task of the key `a` in the line behind a running one, and returns its id.
local function put_in_line(kind, options)
  queue.dispatch(kind, 'a')
  queue.fetch()
  return queue.dispatch(kind, 'a', options)[1]
end

local function make_holder_ordinary()
  queue.wait(2000)
  queue.check_permits()
end

local function assert_dispatch_fails()
  assert(queue.dispatch(LATEST, 'a').error, 'the dispatch has succeeded')
end

for place, put in pairs({['in the stream, '] = put_in_stream, ['in the line, '] = put_in_line}) do
  taken(place .. 'one task after another', 1, function()
    put(LATEST)
    queue.index_entries()
    queue.dispatch(LATEST, 'a')
    queue.dispatch(LATEST, 'a')
  end)

  taken(place .. 'several tasks for each of two keys', 2, function()
    put(LATEST)
    queue.dispatch(LATEST, 'b')
    queue.dispatch(LATEST, 'ababa')
  end)

  taken(place .. 'tasks with headers', 1, function()
    put(LATEST, {has_headers = true})
    queue.dispatch(LATEST, 'a', {has_headers = true})
  end)

  for _, keys in ipairs({'a', 'aaa'}) do
    taken(place .. 'ids that are ahead of the clock, for ' .. keys, 1, function()
      put(LATEST)
      queue.skip_ids('5000000000000-0')
      queue.dispatch(LATEST, keys)
    end)
  end

  taken(place .. 'only another task has results', 1, function()
    put(LATEST)
    queue.results = '{"export":3600000}'
    queue.dispatch(LATEST, 'a')
  end)

  taken(place .. 'the history has another type', 1, function()
    put(LATEST)
    redis.call('SET', 'history', 'text')
    queue.dispatch(LATEST, 'a')
  end)

  declined(place .. 'the task has results', function()
    put(LATEST)
    queue.results = '{"sync":3600000}'
    queue.dispatch(LATEST, 'a')
  end)

  declined(place .. 'finished tasks are kept', function()
    put(LATEST)
    queue.retention = '3600000 '
    queue.dispatch(LATEST, 'a')
  end)

  declined(place .. 'another key of the call is idle', function()
    put(LATEST)
    queue.dispatch(LATEST, 'ba')
  end)

  declined(place .. 'the new task has an idempotency key', function()
    put(LATEST)
    queue.dispatch(LATEST, 'a', {is_idempotent = true})
  end)

  declined(place .. 'the new task is in a batch', function()
    put(LATEST)
    queue.dispatch(LATEST, 'a', {tag = queue.open_batch('import')})
  end)

  declined(place .. 'the new task has a second limit', function()
    put(LATEST)
    queue.dispatch(CAPPED, 'a')
  end)

  declined(place .. 'the new task has another quiet time', function()
    put(LATEST)
    queue.dispatch(DEBOUNCED, 'a')
  end)

  declined(place .. 'the limit does not coalesce yet', function()
    put(SERIAL)
    queue.dispatch(LATEST, 'a')
  end)

  declined(place .. 'the old task is in a batch', function()
    put(LATEST, {tag = queue.open_batch('import')})
    queue.dispatch(LATEST, 'a')
  end)

  declined(place .. 'the old task has a second limit', function()
    put(CAPPED)
    queue.dispatch(LATEST, 'a')
  end)

  declined(place .. 'the old task has a lock', function()
    put(SERIAL, {is_unique = true})
    queue.run_timers(LATEST)
    queue.dispatch(LATEST, 'a')
  end)

  declined(place .. "the limit's record is lost", function()
    put(LATEST)
    redis.call('DEL', 'limits')
    queue.dispatch(LATEST, 'a')
  end)

  cases.run(place .. 'a full server changes nothing', function()
    put(LATEST)
    server.is_full = true
    assert_dispatch_fails()
  end)

  for _, command in ipairs({'HSET', 'HDEL', 'XADD', 'XDEL'}) do
    cases.run(place .. 'nothing changes without ' .. command, function()
      put(LATEST)
      server.refused = command
      assert_dispatch_fails()
    end)
  end
end

-- The old task is in the stream.

taken('the holder has become an ordinary task', 1, function()
  put_in_stream(LATEST)
  make_holder_ordinary()
  queue.dispatch(LATEST, 'a')
end)

taken('a swapped holder has become an ordinary task', 1, function()
  put_in_stream(LATEST)
  queue.dispatch(LATEST, 'a')
  make_holder_ordinary()
  queue.dispatch(LATEST, 'a')
end)

taken("the holder's own record is stale after a handover", 1, function()
  queue.dispatch(SERIAL, 'aa')
  queue.finish(queue.fetch())
  queue.run_timers(LATEST)
  queue.dispatch(LATEST, 'a')
end)

taken('only other groups have fetched the holder', 1, function()
  put_in_stream(LATEST)
  queue.set_other_groups('$')
  queue.dispatch(LATEST, 'a')
end)

taken('the group does not exist yet', 1, function()
  redis.call('XGROUP', 'DESTROY', 'stream', 'group')
  put_in_stream(LATEST)
  queue.dispatch(LATEST, 'a')
end)

taken('the index has another type', 1, function()
  put_in_stream(LATEST)
  redis.call('SET', 'index', 'text')
  queue.dispatch(LATEST, 'a')
end)

declined('the holder is running', function()
  queue.set_other_groups('0')
  put_in_stream(LATEST)
  queue.fetch()
  queue.dispatch(LATEST, 'a')
end)

declined("the group has read past the key's place", function()
  queue.dispatch(LATEST, 'ab')
  queue.dispatch(LATEST, 'a')
  queue.fetch(1)
  queue.dispatch(LATEST, 'a')
end)

for _, delay_ms in ipairs({0, 5000}) do
  declined('the holder is retried after ' .. delay_ms .. ' ms', function()
    put_in_stream(LATEST)
    queue.retry(queue.fetch()[1], delay_ms)
    queue.dispatch(LATEST, 'a')
  end)
end

declined("the holder's entry was deleted", function()
  put_in_stream(LATEST)
  redis.call('XTRIM', 'stream', 'MAXLEN', 0)
  queue.dispatch(LATEST, 'a')
end)

declined('two tasks have permits from a higher limit', function()
  queue.dispatch({name = 'sync', per_key = 2}, 'aa')
  queue.run_timers(LATEST)
  queue.dispatch(LATEST, 'a')
  queue.dispatch(LATEST, 'a')
end)

-- In a stream that keeps its entries, a lane outlives its last task.
declined('the last task has ended, and the group was set back before its entry', function()
  queue.keeps_entries = true
  put_in_stream(LATEST)
  queue.dispatch(LATEST, 'a')
  queue.finish(queue.fetch())
  redis.call('XGROUP', 'SETID', 'stream', 'group', '0')
  queue.dispatch(LATEST, 'a')
end)

declined('the lane names no task, since its record was lost during the last run', function()
  queue.keeps_entries = true
  put_in_stream(LATEST)
  redis.call('DEL', 'lanes')
  queue.finish(queue.fetch())
  queue.dispatch(LATEST, 'a')
end)

taken('repeated swaps read the groups once, and touch neither the checks nor the index', 3, function()
  put_in_line(LATEST)
  for _ = 1, 3 do queue.dispatch(LATEST, 'abc') end

  local calls = server.last_run.calls
  assert(calls.XINFO == 1 and not calls.ZADD and not calls.ZREM, cjson.encode(calls))
end)

declined('a new key does not read the groups', function()
  queue.dispatch(LATEST, 'a')
  assert(not server.last_run.calls.XINFO)
end)

declined('a damaged lane names no task for its permit', function()
  put_in_stream(LATEST)
  redis.call('HSET', 'lanes', 'sync\t1"a"', '   1 ')
  assert(not queue.dispatch(LATEST, 'a').error)
end)

-- Two of these use up the budget of 1 MiB.
declined('the old tasks are too large for one call', function()
  queue.dispatch(LATEST, 'abc', {kilobytes = 530})
  queue.dispatch(LATEST, 'abc')
end)

for _, command in ipairs({'XINFO', 'ZADD', 'ZREM'}) do
  cases.run('an ordinary task stays without ' .. command, function()
    put_in_stream(LATEST)
    make_holder_ordinary()
    server.refused = command
    assert_dispatch_fails()
  end)
end

for _, keys in ipairs({'ab', 'ba'}) do
  cases.run('an ordinary task and a holder stay without ZREM, for ' .. keys, function()
    put_in_stream(LATEST)
    make_holder_ordinary()
    queue.dispatch(LATEST, 'b')
    server.refused = 'ZREM'
    assert(queue.dispatch(LATEST, keys).error, 'the dispatch has succeeded')
  end)
end

-- The old task is in the line.

taken('the quiet time grows up to its maximum', 1, function()
  queue.dispatch(DEBOUNCED, 'a')
  for _ = 1, 6 do
    queue.wait(300)
    queue.run_timers()
    queue.dispatch(DEBOUNCED, 'a')
  end
end)

declined('the timer is overdue', function()
  queue.dispatch(DEBOUNCED, 'a')
  queue.wait(3000)
  queue.dispatch(DEBOUNCED, 'a')
end)

declined('the new maximum is the beginning of the old one, as text', function()
  queue.dispatch({name = 'sync', coalesce = '500,20000'}, 'a')
  queue.dispatch(DEBOUNCED, 'a')
end)

declined('two tasks are in the line', function()
  put_in_line(LATEST)
  queue.dispatch(LATEST, 'a', {tag = queue.open_batch('import')})
  queue.dispatch(LATEST, 'a')
end)

declined("the new task's fields have to be stored apart", function()
  put_in_line(LATEST)
  queue.dispatch(LATEST, 'a', {kilobytes = 2})
end)

declined("the old task's fields are stored apart", function()
  put_in_line(LATEST, {kilobytes = 2})
  queue.dispatch(LATEST, 'a')
end)

declined("the old task's record is lost", function()
  redis.call('HDEL', 'tasks', put_in_line(LATEST))
  queue.dispatch(LATEST, 'a')
end)

declined('the old task has run, and has saved a checkpoint', function()
  put_in_stream(LATEST)
  queue.append(LATEST, 'a')
  local old = queue.fetch()[2]
  redis.call('HSET', 'records', 'run:' .. old.id, 'checkpoint')
  queue.retry(old, 0)
  queue.start(queue.fetch()[1], LATEST)
  queue.dispatch(LATEST, 'a')
end)

return cases.faults

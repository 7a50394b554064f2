-- The known cases in which a shortcut's result is not that of the rules. The other tests avoid them.
local cases = require('cases')
local queue = require('queue')
local server = require('server')

local SERIAL = {name = 'sync', per_key = 1}
local LATEST = {name = 'sync', coalesce = '0,0'}
local DEBOUNCED = {name = 'sync', coalesce = '500,2000'}

-- Asserts that the results of an operation differ, and that the description of that matches a pattern.
local function assert_differs(pattern, operation, ...)
  local why = server.error_of(operation, ...) or 'the results are the same'
  assert(why:find('^the results of %S+ differ:.*' .. pattern), why)
end

-- Two of these tasks use up the budget of 1 MiB. The rules then admit the third from a budget of their own.
cases.taken('hand_over has its own budget', 2, function()
  queue.dispatch(SERIAL, 'abc')
  queue.dispatch(SERIAL, 'abc', {kilobytes = 530})
  assert_differs('new_entries sync\t1"c"\n  rules: +nil', queue.finish, queue.fetch())
end)

-- The rules leave the second task to the next call.
cases.taken('a swap takes all tasks of a key, even if the old one uses up the budget', 1, function()
  queue.dispatch(LATEST, 'a', {kilobytes = 1050})
  assert_differs('script reply\n  rules: +{1=new task 1, 2=0}', queue.dispatch, LATEST, 'aa')
end)

-- The task waits until a worker next runs the timers, which revisits the lanes of a changed limit.
cases.taken('a swap keeps the timer of a quiet time that was just shortened', 1, function()
  queue.dispatch(DEBOUNCED, 'a')
  queue.dispatch(LATEST, 'b')
  assert_differs('timers sync\t1"a"\n  rules: +nil', queue.dispatch, LATEST, 'a')

  queue.run_timers()
  assert(#queue.fetch() == 2, 'the task is still held back')
end)

-- The rules clear it with each new permit.
cases.taken('hand_over keeps the place of a key that no longer coalesces', 1, function()
  queue.dispatch(LATEST, 'a')
  queue.dispatch(LATEST, 'a')
  queue.run_timers(SERIAL)
  queue.dispatch(SERIAL, 'a')
  assert_differs('shortcut: [^\n]*place=', queue.finish, queue.fetch())
end)

-- The rules wait for that time, or until a worker next runs the timers.
cases.taken('hand_over ignores the quiet time of a key that has just stopped coalescing', 1, function()
  queue.dispatch(SERIAL, 'aa')
  local holder = queue.fetch()[1]
  queue.dispatch(DEBOUNCED, 'b')
  queue.dispatch(DEBOUNCED, 'a')
  queue.append(SERIAL, 'c')
  queue.start(queue.fetch()[1], SERIAL)
  assert_differs('new_entries sync\t1"a"\n  rules: +nil', queue.finish, {holder})
end)

return cases.faults

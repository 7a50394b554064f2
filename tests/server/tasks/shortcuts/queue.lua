-- The operations on a queue. They call the scripts as producers and workers do.
local server = require('server')
local snapshot = require('snapshot')

local queue = {}

local GROUP, CONSUMER, ID_SEED, HOUR_MS = 'group', 'worker', '7', '3600000'
local LIMIT_KEYS = {'stream', 'limits', 'lanes', 'tasks', 'held', 'timers', 'checks'}
-- The keys that follow those in a script that ends tasks.
local ENDING_KEYS = {'index', 'cancelled', 'records', 'expiries', 'outbox', 'ended-locks', 'workflow-delayed', 'retries',
  'retries-index', 'history', 'finished', 'finished-expiries'}

local function concat(...)
  local all = {}
  for _, list in ipairs({...}) do
    for _, value in ipairs(list) do table.insert(all, value) end
  end
  return all
end

-- Returns the keys and the arguments of a script that ends tasks, given its own.
local function ending(keys, arguments)
  local deletes = queue.keeps_entries and '0' or '1'
  return concat(LIMIT_KEYS, ENDING_KEYS, keys), concat({ID_SEED, GROUP, deletes, queue.results, queue.retention}, arguments)
end

-- Starts again with an empty queue, and the default options.
function queue.reset()
  server.reset()
  redis.call('XGROUP', 'CREATE', 'stream', GROUP, '0', 'MKSTREAM')
  queue.keeps_entries = false
  queue.results = ''
  queue.retention = ''
  queue.task_count = 0
end

-- A kind of task has a `name`, and any of these limits:
--   coalesce    its quiet time and the maximum of that, as `ms,ms`
--   per_key     its concurrency for each key
--   key_rate    its starts a second for each key
--   total       its concurrency
local function lane_list(kind, key)
  local lines = {}
  local function add(...) table.insert(lines, string.format(...)) end

  if kind.coalesce then add('coalesce %s\n1 0 1 %s\t1"%s"\n', kind.coalesce, kind.name, key) end
  if kind.per_key then add('%d 0 %d %s\t1"%s"\n', kind.per_key, kind.per_key, kind.name, key) end
  if kind.key_rate then add('%d 1000000 %d %s\t2"%s"\n', kind.key_rate, kind.key_rate, kind.name, key) end
  if kind.total then add('%d 0 %d %s\t3\n', kind.total, kind.total, kind.name) end
  return table.concat(lines)
end

-- Returns the fields of a new task, and the name of its lock, which is also the lock's value.
local function new_task(kind, key, options)
  queue.task_count = queue.task_count + 1
  local lock = options.is_unique and 'lock' .. queue.task_count or ''
  local message = string.format('{"unique":%s,"unique_for":0,"unique_key":"%s","unique_lock_value":"%s","task_name":"%s",',
    tostring(lock ~= ''), lock, lock, kind.name)
  local padding = string.rep(string.rep('x', 1000), options.kilobytes or 0)
  message = message .. '"payload":["' .. key .. '",' .. queue.task_count .. ',"' .. padding .. '"]}'

  if options.tag then return {'payload', message, 'headers', '{"":"' .. options.tag .. '"}'}, lock end
  if options.has_headers then return {'payload', message, 'headers', '{"trace":"1"}'}, lock end
  return {'payload', message}, lock
end

-- Dispatches one task for each letter of `keys`, in one call. Returns their ids. The options are `kilobytes` of payload, a workflow
-- `tag`, `has_headers`, `is_unique` unless the task coalesces, and `is_idempotent` if it does.
function queue.dispatch(kind, keys, options)
  options = options or {}
  local tasks = {}
  local own_keys = {}
  for key in keys:gmatch('.') do
    local fields, lock = new_task(kind, key, options)
    local task = {fields, lane_list(kind, key)}
    if options.is_unique then
      task = concat(task, {lock, HOUR_MS})
      own_keys = concat(own_keys, {'taskrunner:unique:' .. lock, 'taskrunner:unique:' .. lock .. '@scope'})
    elseif options.is_idempotent then
      own_keys = concat(own_keys, {'sent:' .. key, 'sent:' .. key})
    end
    table.insert(tasks, task)
  end

  local packed = cmsgpack.pack(tasks)
  if kind.coalesce then return server.compare('coalesce/dispatch.lua', ending(own_keys, {HOUR_MS, packed})).reply end
  return server.call('limits/dispatch.lua', concat(LIMIT_KEYS, own_keys), {ID_SEED, '0', HOUR_MS, packed})
end

-- Appends a task without a permit, as a producer does that knows no limits.
function queue.append(kind, key)
  server.now = server.now + 1000
  local id = string.format('%.0f-0', server.now / 1000)
  local fields = new_task(kind, key, {})
  local is_stream_ahead = redis.pcall('XADD', 'stream', id, unpack(fields)) ~= id
  if is_stream_ahead then redis.call('XADD', 'stream', '*', unpack(fields)) end
end

-- What a worker reads from an entry.
local function read_entry(entry, fields)
  local named = snapshot.to_map(fields)
  local message = cjson.decode(named.payload)
  local id, attempts = string.match(named.retry or entry .. ' 0', '(%S+) (%d+)')
  local permitted_entry, lanes = string.match(named.permit or '', '^(%S+)\n(.*)')
  return {
    entry = entry,
    id = id,
    attempts = tonumber(attempts),
    name = message.task_name,
    key = message.payload[1],
    lock = message.unique and message.unique_key,
    tag = string.match(named.headers or '', '^{"":"(.*)"}') or '',
    admitted_lanes = permitted_entry == entry and lanes or '',
    kept_values = tostring(named.retry and #fields - 2 or #fields),
  }
end

-- Fetches this many tasks or all, and returns them.
function queue.fetch(count)
  local reply = redis.call('XREADGROUP', 'GROUP', GROUP, CONSUMER, 'COUNT', count or 1000, 'STREAMS', 'stream', '>')
  if not reply then return {} end

  local tasks = {}
  for i, row in ipairs(reply[1][2]) do tasks[i] = read_entry(row[1], row[2]) end
  return tasks
end

-- Asks whether a fetched task may start, unless it has the right permit. Returns the name of an `Admission`.
function queue.start(task, kind)
  local lanes = lane_list(kind, task.key)
  if task.admitted_lanes == lanes:gsub('^coalesce %S+\n', '') then
    task.is_uncharged = kind.key_rate ~= nil
    return 'run'
  end

  local has_come_back = task.attempts > 0 and '1' or '0'
  local batch = task.tag:match(' (.*)') or ''
  local arguments = {task.entry, CONSUMER, '1', task.id, has_come_back, '0', '0', '1', batch, lanes, task.kept_values, task.entry,
    'worker', 'retry', task.id .. ' ' .. task.attempts .. ' ' .. GROUP}
  return server.call('limits/start.lua', ending({}, arguments))[1]
end

-- Gives a fetched task a follow-up, which its success dispatches.
function queue.add_follow_up(task, kind, key)
  local fields = new_task(kind, key, {})
  local follow_up = {concat(fields, {lane_list(kind, key)})}
  task.follow_ups = {1, {follow_up}}
end

-- Ends fetched tasks in one call. They succeed, unless they have another `outcome`.
function queue.finish(tasks)
  local keys = {'dead-keys'}
  local values = {}
  local locks = {}
  for _, task in ipairs(tasks) do
    local only_lane = task.admitted_lanes:match('^%d+ %d+ %d+ ([^\n]*)\n$') or false
    local is_uncharged = task.is_uncharged and 1 or 0
    local effects = {task.outcome or 'succeeded', task.tag, '', task.follow_ups}
    local kept = {cjson.encode({task_name = task.name}), '1'}
    values = concat(values, {task.entry, CONSUMER, 1, task.id, only_lane, is_uncharged, effects, kept})
    if task.lock then
      table.insert(keys, 'taskrunner:unique:' .. task.lock)
      locks = concat(locks, {task.lock, task.lock})
    end
  end
  server.compare('settle/end_runs.lua', ending(keys, concat({cmsgpack.pack(values), '0', ''}, locks)))
end

-- Schedules the retry of a fetched task.
function queue.retry(task, delay_ms, is_postponed)
  local member = cmsgpack.pack(task.id, {'retry', task.id .. ' ' .. (task.attempts + 1) .. ' ' .. GROUP}, 'failed')
  local postpones = is_postponed and '1' or '0'
  local arguments = {'', task.entry, CONSUMER, '1', tostring(delay_ms), member, task.kept_values, '', '', postpones}
  server.call('retries/schedule.lua', ending({}, arguments))
end

function queue.move_due_retries()
  local keys = {'no fence', 'no fence', 'retries', 'stream', 'retries-index', 'index', 'tasks'}
  server.call('retries/move_due.lua', keys, {'none', '', '', ID_SEED, '0'})
end

function queue.cancel(id)
  server.call('settle/cancel.lua', ending({}, {id, 'cancellations', ''}))
end

-- Opens a batch, and returns the tag of its members.
function queue.open_batch(id)
  local fields = new_task({name = 'final'}, 'a', {})
  server.call('workflow/change_batch.lua', ending({}, {'open', id, cmsgpack.pack(concat(fields, {''})), 'cancellations'}))
  return '0 ' .. id
end

function queue.seal_batch(id, members)
  server.call('workflow/change_batch.lua', ending({}, {'seal', id, tostring(#members), 'cancellations'}))
  server.call('coalesce/seal.lua', ending({}, concat({id}, members)))
end

-- Runs the timers that are due, as a worker that declares the limits of this kind, or of none.
function queue.run_timers(kind)
  local declared = {}
  if kind then declared[kind.name] = lane_list(kind, '') end
  server.call('limits/timers.lua', concat(LIMIT_KEYS, {'retries', 'history'}), {ID_SEED, GROUP, cjson.encode(declared)})
end

-- Checks the permits that are older than a second, which makes their holders ordinary admitted tasks.
function queue.check_permits()
  server.call('limits/repair.lua', concat(LIMIT_KEYS, {'retries'}), {ID_SEED, GROUP, ''})
end

function queue.wait(ms) server.now = server.now + 1000 * ms end

-- Indexes the entries whose id is not their task's, as a search does in a long stream.
function queue.index_entries()
  for _, row in ipairs(redis.call('XRANGE', 'stream', '-', '+')) do
    local task = read_entry(row[1], row[2])
    if task.id ~= task.entry then redis.call('ZADD', 'index', 0, task.id .. ' ' .. task.entry) end
  end
end

-- Adds two other groups, or moves them to this id. The server lists one before the queue's own group, and one after it.
function queue.set_other_groups(last_delivered)
  for _, group in ipairs({'audit', 'mirror'}) do
    redis.pcall('XGROUP', 'CREATE', 'stream', group, '0')
    redis.call('XGROUP', 'SETID', 'stream', group, last_delivered)
  end
end

-- Uses up the stream's ids until this one, as a primary with a faster clock does.
function queue.skip_ids(last_id)
  redis.call('XDEL', 'stream', redis.call('XADD', 'stream', last_id, 'payload', ''))
end

return queue

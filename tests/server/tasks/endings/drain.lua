-- Works off all queues with the crate's own scripts, as a group would whose tasks all succeed. The clock is simulated.
-- halfway.rs defines `scripts` before this. Takes the time in Unix seconds, and returns the set of messages that have ended.
local seconds = ...
local ROUNDS, ROUND_SECONDS, SEED = 60, 600, '1'
local QUEUE_KEYS = 'limits limit-lanes limit-tasks limit-held limit-timers limit-checks index cancelled records expiries outbox '
  .. 'ended-locks workflow-delayed retries retries-index history finished finished-expiries'

local ended, server = {}, setmetatable({}, {__index = redis})
function server.call(command, ...)
  if command ~= 'TIME' then return redis.call(command, ...) end
  seconds = seconds + 1
  return {tostring(seconds), '0'}
end

local function open_queue(group, name)
  local stream = group .. ':' .. name
  local prefix = redis.call('KEYS', '{' .. stream .. '}:*')[1] and '{' .. stream .. '}' or stream
  local queue = {group = group, name = name, stream = stream}
  function queue.key(kind) return prefix .. ':' .. kind .. ':' .. group end

  local function call(script, kinds, arguments)
    local keys = {stream}
    for kind in kinds:gmatch('%S+') do keys[#keys + 1] = queue.key(kind) end
    return scripts[script](server, keys, arguments)
  end
  function queue.call_limits(script, ...) return call(script, QUEUE_KEYS:match('.*checks') .. ' retries history', {SEED, group, ...}) end
  function queue.call(script, own_keys, ...) return call(script, QUEUE_KEYS .. ' ' .. own_keys, {SEED, group, '1', '', '', ...}) end
  redis.pcall('XGROUP', 'CREATE', stream, group, '0', 'MKSTREAM')
  return queue
end

-- As on a worker, a permit is enough unless it has a rate.
local function admit(queue, entry, id, fields, lanes)
  if not lanes:find('\t[24]') then return 'run' end
  local kept = tostring(#fields - 2)
  return queue.call('limits/start.lua', '', entry, 'worker', '1', id, '0', '0', '0', '1', '', lanes, kept, entry, 'worker',
    'retry', id .. ' 0 ')[1]
end

local function run_entries(queue)
  local runs = {}
  redis.call('XREADGROUP', 'GROUP', queue.group, 'worker', 'STREAMS', queue.stream, '>')
  for _, row in ipairs(redis.call('XPENDING', queue.stream, queue.group, '-', '+', 1000)) do
    local entry, named = row[1], {}
    local claimed = redis.call('XCLAIM', queue.stream, queue.group, 'worker', 0, entry, 'RETRYCOUNT', 1)[1]
    local fields = claimed and claimed[2] or {}
    for i = 1, #fields, 2 do named[fields[i]] = fields[i + 1] end
    local id, lanes = (named.retry or entry):match('%S+'), (named.permit or ''):match('\n(.*)') or ''
    if admit(queue, entry, id, fields, lanes) == 'run' then
      local lane = lanes:match('^%d+ 0 %d+ ([^\n]*)\n$') or false
      local effects = {'succeeded', (named.headers or ''):match('^{"":"([^"]*)"') or ''}
      for _, value in ipairs({entry, 'worker', 1, id, lane, 0, effects, false}) do runs[#runs + 1] = value end
      ended[named.payload or ''] = true
    end
  end
  if runs[1] then queue.call('settle/end_runs.lua', 'dead-keys', cmsgpack.pack(runs), '0', '') end
end

-- A purge stands in for the run of a task that waits for its time: it too releases its permits and counts it in its batch.
local function end_set(queue, state, kinds)
  local members = redis.call('ZRANGE', queue.key(kinds:match('%S+')), 0, -1)
  for _, member in ipairs(members) do ended[member] = true end
  if members[1] then queue.call('settle/purge.lua', kinds, state, '', '0') end
end

local queues = {open_queue('shop', 'queue'), open_queue('shop', 'second'), open_queue('old', 'queue')}

-- Every batch belongs to the first queue.
local function forward(queue)
  for _, message in ipairs(redis.call('ZRANGE', queue.key('outbox'), 0, -1)) do
    local target = queues[cmsgpack.unpack(message)[3] == 'second' and 2 or 1]
    target.call('workflow/deliver.lua', '', queue.name, 'channel', '', '', message)
    redis.call('ZREM', queue.key('outbox'), message)
  end
end

local function has_limits(queue)
  return redis.call('EXISTS', queue.key('limits'), queue.key('limit-lanes'), queue.key('limit-tasks')) > 0
end

for _ = 1, ROUNDS do
  seconds = seconds + ROUND_SECONDS
  for _, queue in ipairs(queues) do
    run_entries(queue)
    end_set(queue, 'failing', 'retries retries-index')
    end_set(queue, 'delayed', 'workflow-delayed')
    forward(queue)
    if has_limits(queue) then
      queue.call_limits('limits/repair.lua', '')
      queue.call_limits('limits/timers.lua', '{}')
    end
  end

  local is_busy = false
  for _, queue in ipairs(queues) do
    is_busy = is_busy or has_limits(queue) or redis.call('XLEN', queue.stream) + redis.call('EXISTS', queue.key('outbox')) > 0
  end
  if not is_busy then break end
end
return ended

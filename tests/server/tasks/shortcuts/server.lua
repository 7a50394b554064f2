-- Runs the product's scripts in virtual time, and compares those that have a shortcut with the rules.
local snapshot = require('snapshot')

local server = {}

-- The databases. The operations go on with the shortcut's data, and the rules get a fresh copy for each call.
local LIVE, COPY = 0, 1
local NEEDS_MEMORY = {HSET = true, SET = true, XADD = true, ZADD = true}
local DELETES = {DEL = true, HDEL = true, XDEL = true, ZREM = true}

-- Starts again without any data.
function server.reset()
  redis.call('FLUSHDB')
  -- In Unix µs. It is far ahead of the real clock, so that `XADD *` does not depend on that.
  server.now = 4000000000000000
  -- The faults: a command that scripts may not use, and whether the server is out of memory.
  server.refused = nil
  server.is_full = false
end

-- Answers one command of a script. To disable a shortcut, this hides the lanes from it: it then leaves all tasks to the rules.
local function answer(run, command, key, ...)
  run.calls[command] = (run.calls[command] or 0) + 1
  if command == 'TIME' then return {tostring(math.floor(server.now / 1000000)), tostring(server.now % 1000000)} end
  if command == server.refused then return {err = 'NOPERM ' .. command} end
  if server.is_full and NEEDS_MEMORY[command] and not run.has_written then return {err = 'OOM'} end

  if run.is_in_shortcut and run.is_disabled and key == 'lanes' then
    if command == 'HGET' then return false end
    if command == 'HMGET' then return redis.call('HMGET', 'no lanes', ...) end
  end

  if NEEDS_MEMORY[command] or DELETES[command] then run.has_written = true end
  if command == 'PUBLISH' then table.insert(run.published, {key, ...}) end
  if command == 'HSET' and key == 'lanes' and run.is_in_shortcut then run.shortcut_lanes = select('#', ...) / 2 end
  return redis.pcall(command, key, ...)
end

-- The table `redis` as a script sees it.
local function redis_for(run)
  local api = setmetatable({}, {__index = redis})

  function api.pcall(...) return answer(run, ...) end

  function api.call(...)
    local reply = answer(run, ...)
    if type(reply) == 'table' and reply.err then error(reply.err, 0) end
    return reply
  end

  local function leave_shortcut(...)
    run.is_in_shortcut = false
    return ...
  end

  function api.enter_shortcut(...)
    run.is_in_shortcut = true
    return leave_shortcut(api.shortcut(...))
  end
  return api
end

-- Runs a script once. Returns its `reply`, what it has `published`, the number of its `calls` of each command,
-- and how many `shortcut_lanes` its shortcut has changed.
local function run_script(script, keys, arguments, is_disabled)
  local run = {script = script, is_disabled = is_disabled, published = {}, calls = {}, shortcut_lanes = 0}
  local has_returned, reply = pcall(require(script), redis_for(run), keys, arguments)
  run.reply = reply
  if not has_returned then
    assert(server.refused or server.is_full, script .. ' has failed: ' .. cjson.encode(reply))
    run.reply = {error = reply}
    run.shortcut_lanes = 0
  end
  return run
end

local function select_fresh_copy()
  redis.call('SELECT', COPY)
  redis.call('FLUSHDB')
  redis.call('SELECT', LIVE)
  for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('COPY', key, key, 'DB', COPY) end
  redis.call('SELECT', COPY)
end

-- Returns a text with the values in which two snapshots differ, or nil.
local function describe_differences(by_rules, by_shortcut)
  local lines = {}
  local function add(name)
    table.insert(lines, name .. '\n  rules:    ' .. tostring(by_rules[name]) .. '\n  shortcut: ' .. tostring(by_shortcut[name]))
  end

  for name, text in pairs(by_rules) do
    if by_shortcut[name] ~= text then add(name) end
  end
  for name in pairs(by_shortcut) do
    if not by_rules[name] then add(name) end
  end
  table.sort(lines)
  return lines[1] and table.concat(lines, '\n')
end

-- Runs a script that has no shortcut, and returns its reply.
function server.call(script, keys, arguments)
  server.now = server.now + 1000
  return run_script(script, keys, arguments).reply
end

-- Runs a script with and without its shortcut, and fails if the results differ. Returns the run with the shortcut, and
-- keeps it as `last_run`.
function server.compare(script, keys, arguments)
  server.now = server.now + 1000
  local last_old_id = snapshot.last_id()

  select_fresh_copy()
  local rules = run_script(script, keys, arguments, true)
  assert(rules.shortcut_lanes == 0, 'hiding the lanes no longer disables the shortcut of ' .. script)
  local by_rules = snapshot.take(rules, last_old_id, server.now)

  redis.call('SELECT', LIVE)
  server.last_run = run_script(script, keys, arguments, false)
  local by_shortcut = snapshot.take(server.last_run, last_old_id, server.now)

  local differences = describe_differences(by_rules, by_shortcut)
  if differences then error('the results of ' .. script .. ' differ:\n' .. differences, 0) end
  return server.last_run
end

-- Runs a function, and returns the text of its error, or nil.
function server.error_of(...)
  local has_returned, why = pcall(...)
  redis.call('SELECT', LIVE)
  if has_returned then return nil end
  if type(why) == 'table' then return why.err end
  return why
end

return server

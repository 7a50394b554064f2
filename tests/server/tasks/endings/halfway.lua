-- Samples or tries one call of a script. halfway.rs defines `script`, `drain`, `copy` and `content` before this.
-- KEYS, ARGV: those of the call; then the database of its sample, and 'sample' or 'try'.
-- Returns the commands that the call uses, or its faults.
--
-- A trial refuses one command from one of its calls on, and repeats the script if that has failed. Then:
--   - each entry that has gone to an instance must be in the reply;
--   - no task may be missing;
--   - if every call of the command was refused, the data must be as without a refusal;
--   - otherwise, working off the queues must end every task, finish every batch and free every limit. That also holds
--     without the repeat, since the caller may give up or die.
local action = table.remove(ARGV)
local sample = table.remove(ARGV)
local LIVE, TRIAL, DRAINED = 0, 1, 2

if action == 'sample' then
  copy({LIVE, sample, '*'})
  redis.call('RPUSH', 'sampled at', unpack(redis.call('TIME')))
end
redis.call('SELECT', sample)
local time = redis.call('LRANGE', 'sampled at', 0, -1)

-- Returns the reply as JSON, and how often each command was called.
local function run(refused, from, micros_later)
  local server, calls = setmetatable({}, {__index = redis}), {}
  function server.pcall(command, ...)
    calls[command] = (calls[command] or 0) + 1
    if command == refused and calls[command] >= from then return {err = 'ERR refused'} end
    return command == 'TIME' and {time[1], tostring(time[2] + (micros_later or 0))} or redis.pcall(command, ...)
  end
  function server.call(...)
    local reply = server.pcall(...)
    if type(reply) == 'table' and reply.err then error(reply.err, 0) end
    return reply
  end
  function server.acl_check_cmd(command) return command ~= refused or from > 1 end
  local has_returned, reply = pcall(script, server)
  return cjson.encode({has_returned and (reply or 0) or {err = reply}}), calls
end

copy({sample, TRIAL, '*'})
local _, calls = run()
if action == 'sample' then
  local commands = {}
  -- The number of these writes tells which kinds of records a call changes.
  local most = {HSET = 8, ZADD = 8}
  for command, count in pairs(calls) do commands[#commands + 1] = command .. math.min(count, most[command] or 2) end
  table.sort(commands)
  return commands
end

-- Counts the lines of the data. Indexes, statistics and the state of a search are only hints.
local function count_lines()
  local counts = {}
  for _, line in ipairs(content()) do
    local key = line:match('%S*')
    if not (key:find('index') or key:find(':history:') or key:find(':reclaim:')) then counts[line] = (counts[line] or 0) + 1 end
  end
  return counts
end

local function find_tasks(lines)
  local tasks = {}
  for line in pairs(lines) do
    for task in line:gmatch('task%-%a+%-%d') do tasks[task] = true end
  end
  return tasks
end

-- The instance that holds each entry. The consumers under which entries only wait have a colon.
local function find_holders()
  local holders = {}
  for _, key in ipairs(KEYS) do
    for _, group in ipairs(redis.pcall('XINFO', 'GROUPS', key)) do
      for _, row in ipairs(redis.call('XPENDING', key, group[2], '-', '+', 1000)) do
        if not row[2]:find(':') then holders[row[1]] = row[2] end
      end
    end
  end
  return holders
end

local expected = count_lines()

-- Works off a copy of the trial's data. Returns the tasks that have ended or are kept, and the first thing that is stuck.
local function work_off()
  copy({TRIAL, DRAINED, '*'})
  local has_returned, ended = pcall(drain, time[1])
  local lines = has_returned and ended or {}
  local stuck = not has_returned and 'a failing script: ' .. cjson.encode(ended)
  for line in pairs(count_lines()) do
    local is_sealed_batch = line:find(' batch:.*"members"') and not line:find('is_finished')
    local is_limit = line:find('^%S*:limits:') or line:find('^%S*:limit%-lanes:') or line:find('^%S*:limit%-tasks:')
    if is_sealed_batch or is_limit then stuck = stuck or line end
    -- An entry that is still in a queue will never be delivered.
    if not (line:find('^shop:%a+ ') or line:find('^old:%a+ ')) then lines[line] = true end
  end
  redis.call('SELECT', TRIAL)
  return find_tasks(lines), stuck
end

local tasks_after, stuck_anyway = work_off()
assert(not stuck_anyway, 'even without a refusal, this is left: ' .. tostring(stuck_anyway))
copy({sample, TRIAL, '*'})
local tasks_before = work_off()

-- Many trials leave the same data, which is worked off only once.
local is_checked = {}
local function find_stranded(is_repeated)
  local values = redis.call('KEYS', '*')
  table.sort(values)
  for i, key in ipairs(values) do values[i] = key .. redis.call('DUMP', key) end
  local state = redis.sha1hex(tostring(is_repeated) .. table.concat(values))
  if is_checked[state] then return nil end
  is_checked[state] = true

  local tasks, stuck = work_off()
  if stuck then return 'leaves for ever ' .. stuck end
  for task in pairs(tasks_after) do
    if not tasks[task] and (is_repeated or tasks_before[task]) then return 'never runs ' .. task end
  end
end

local function find_difference(found)
  for _, lines in ipairs({found, expected}) do
    for line in pairs(lines) do
      if found[line] ~= expected[line] then return 'leaves ' .. (found[line] or 0) .. ' of ' .. line end
    end
  end
end

local function find_fault(command, from)
  copy({sample, TRIAL, '*'})
  local before, reply = find_holders(), run(command, from)
  local has_fetched = false
  for id, holder in pairs(find_holders()) do
    if holder ~= before[id] and not reply:find(id, 1, true) then return 'strands an entry' end
    has_fetched = has_fetched or holder ~= before[id]
  end
  if reply:find('{"err":', 1, true) then
    local fault = find_stranded(false)
    if fault then return fault .. ', if it is not repeated' end
    -- The repeat of a call that has written something must not get the same ids.
    run(nil, nil, from > 1 and 1000 or 0)
  end

  local found = count_lines()
  local tasks = find_tasks(found)
  for task in pairs(find_tasks(expected)) do
    if not tasks[task] then return 'loses ' .. task end
  end
  -- A fetch may stop early.
  if from > 1 or has_fetched then return find_stranded(true) end
  -- A script may also leave its work to the next call.
  if not find_difference(found) then return nil end
  run()
  return find_difference(count_lines())
end

local faults = {}
for command, count in pairs(calls) do
  for from = 1, count do
    -- The middle of a long loop is like its ends.
    local fault = (from <= 4 or from > count - 8) and find_fault(command, from)
    if fault then faults[#faults + 1] = 'without ' .. command .. ' from call ' .. from .. ' of ' .. count .. ', it ' .. fault end
  end
end
return faults

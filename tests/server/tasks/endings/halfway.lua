-- Samples or tries one call of a script. halfway.rs defines `script`, `copy` and `content` before this.
-- KEYS, ARGV: those of the call; then the database of its sample, and 'sample' or 'try'.
-- Returns the commands that the call uses, or its faults.
--
-- A trial refuses one command from one of its calls on, and repeats the script if that has failed. Then:
--   - each entry that has gone to an instance must be in the reply;
--   - no task may be missing;
--   - if every call of the command was refused, the data must be as without a refusal.
local action = table.remove(ARGV)
local sample = table.remove(ARGV)
local LIVE, TRIAL = 0, 1

if action == 'sample' then
  copy({LIVE, sample, '*'})
  redis.call('RPUSH', 'sampled at', unpack(redis.call('TIME')))
end
redis.call('SELECT', sample)
local time = redis.call('LRANGE', 'sampled at', 0, -1)

-- Returns the reply as JSON, and how often each command was called.
local function run(refused, from)
  local server, calls = setmetatable({}, {__index = redis}), {}
  function server.pcall(command, ...)
    calls[command] = (calls[command] or 0) + 1
    if command == refused and calls[command] >= from then return {err = 'ERR refused'} end
    return command == 'TIME' and time or redis.pcall(command, ...)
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
  for command, count in pairs(calls) do commands[#commands + 1] = command .. math.min(count, 2) end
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
  if reply:find('{"err":', 1, true) then run() end

  local found = count_lines()
  local tasks = find_tasks(found)
  for task in pairs(find_tasks(expected)) do
    if not tasks[task] then return 'loses ' .. task end
  end
  -- A fetch may stop early.
  if from > 1 or has_fetched then return nil end
  -- A script may also leave its work to the next call.
  if not find_difference(found) then return nil end
  run()
  return find_difference(count_lines())
end

local faults = {}
for command, count in pairs(calls) do
  for from = 1, count do
    -- The middle of a long loop is like its ends.
    local fault = (from <= 4 or from > count - 4) and find_fault(command, from)
    if fault then faults[#faults + 1] = 'without ' .. command .. ' from call ' .. from .. ' of ' .. count .. ', it ' .. fault end
  end
end
return faults

-- Describes the selected database as a table of texts, without using the product's Lua.
--
-- A shortcut and the rules may differ by design in these ways, and only these are left out:
--   1. New ids. The rules use up more of them, so a new task is named by its position in the reply, and a new entry by its task.
--   2. The order in which `hand_over` appends the entries of different lanes.
--   3. Whether a task is stored as its lane's holder or as an ordinary admitted task. Loading a holder converts it.
--   4. When a permit is checked within the next second. A shortcut keeps the lane's check, where the rules renew it.
--   5. Values without a meaning: the `last` of an empty line, and the `before` of a line's first task.
local snapshot = {}

local FIRST_CHECK_MICROS = 1000000
local LANE_VALUES = {'entry', 'first', 'latest', 'admitted', 'last', 'timer', 'spent', 'spent_at', 'quiet_until', 'deadline',
  'place', 'held_since', 'postponed_until', 'newest', 'ended_at'}
local TASK_VALUES = {'entry', 'first_entry', 'passed', 'has_started', 'before', 'after', 'fields', 'lane_1', 'lane_2', 'lane_3',
  'lane_4', 'open_batch', 'order'}

-- A list of names and values as a table.
local function to_map(list)
  local map = {}
  for i = 1, #list, 2 do map[list[i]] = list[i + 1] end
  return map
end
snapshot.to_map = to_map

local function is_before(id, other)
  local ms, number = id:match('(%d+)%-(%d+)')
  local other_ms, other_number = other:match('(%d+)%-(%d+)')
  if ms == other_ms then return tonumber(number) < tonumber(other_number) end
  return tonumber(ms) < tonumber(other_ms)
end

-- The last id that the stream has given out.
function snapshot.last_id()
  return to_map(redis.call('XINFO', 'STREAM', 'stream'))['last-generated-id']
end

-- Any value as a text that does not depend on the order of a table's keys. A long text is replaced by its digest.
local function show(value)
  if type(value) == 'string' and #value > 300 then return redis.sha1hex(value) end
  if type(value) ~= 'table' then return tostring(value) end

  local parts = {}
  for key, item in pairs(value) do table.insert(parts, key .. '=' .. show(item)) end
  table.sort(parts)
  return '{' .. table.concat(parts, ', ') .. '}'
end

local function decode_lane(stored)
  local lane = {}
  local position = 1
  for value in string.gmatch(stored .. ' ', '(%S*) ') do
    if value ~= '' then lane[LANE_VALUES[position]] = value end
    position = position + 1
  end
  return lane
end

local function decode_task(id, stored)
  local task = {entry = id, first_entry = id}
  for position, value in pairs({cmsgpack.unpack(stored)}) do
    if value then task[TASK_VALUES[position]] = value end
  end
  return task
end

local function read_entries(key)
  local entries = {}
  for position, row in ipairs(redis.call('XRANGE', key, '-', '+')) do
    local named = to_map(row[2])
    entries[position] = {
      id = row[1],
      fields = row[2],
      task = string.match(named.retry or row[1], '%S+'),
      first_lane = string.match(named.permit or '', '\n%d+ %d+ %d+ ([^\n]*)') or '',
    }
  end
  return entries
end

-- The content of a key as a table.
local function read_key(key)
  local kind = redis.call('TYPE', key).ok
  if kind == 'hash' then return to_map(redis.call('HGETALL', key)) end
  if kind == 'zset' then return to_map(redis.call('ZRANGE', key, 0, -1, 'WITHSCORES')) end
  if kind == 'stream' then return read_entries(key) end
  return {value = redis.call('GET', key)}
end

-- The content of all keys, with the limits' records decoded.
local function read_data()
  local data = {limits = {}, lanes = {}, tasks = {}, checks = {}, expires = {}, groups = {}}
  for _, key in ipairs(redis.call('KEYS', '*')) do
    data[key] = read_key(key)
    data.expires[key] = redis.call('PTTL', key) >= 0 or nil
  end

  for name, stored in pairs(data.limits) do
    local is_intact, limit = pcall(cjson.decode, stored)
    if is_intact then data.limits[name] = limit end
  end
  for name, stored in pairs(data.lanes) do data.lanes[name] = decode_lane(stored) end
  for id, stored in pairs(data.tasks) do
    local has_only_fields = id:sub(-1) == ' '
    if not has_only_fields then data.tasks[id] = decode_task(id, stored) end
  end

  for _, row in ipairs(redis.call('XINFO', 'GROUPS', 'stream')) do
    local group = to_map(row)
    data.groups[group.name] = {group['last-delivered-id'], redis.call('XPENDING', 'stream', group.name)}
  end
  return data
end

-- Difference 1, for entries. A swapped task has the same id as its entry, so this goes by where an id stands.
local function name_new_entries(data, last_old_id)
  for _, entry in ipairs(data.stream) do
    if is_before(last_old_id, entry.id) then
      local name = 'entry of ' .. entry.task
      local task = data.tasks[entry.task]
      if task and task.entry == entry.id then task.entry = name end

      local permitted_entry, lanes = string.match(entry.fields[4] or '', '^(%S+)(\n.*)')
      if permitted_entry == entry.id then entry.fields[4] = name .. lanes end
      entry.id = name
      entry.is_new = true
    end
  end
end

-- Difference 1, for tasks. Returns their names by id. An id gets none unless it is new, in order, and reserved in the stream.
local function name_new_tasks(reply, last_old_id)
  local names = {}
  local previous = last_old_id
  local last_reserved = snapshot.last_id()
  for position, id in ipairs(reply) do
    if type(id) == 'string' and is_before(previous, id) and not is_before(last_reserved, id) then
      names[id] = 'new task ' .. position
      previous = id
    end
  end
  return names
end

-- Difference 2.
local function group_new_entries_by_lane(data)
  local by_lane = {}
  for position, entry in ipairs(data.stream) do
    if entry.is_new then
      by_lane[entry.first_lane] = by_lane[entry.first_lane] or {}
      table.insert(by_lane[entry.first_lane], entry)
      data.stream[position] = nil
    end
  end
  data.new_entries = by_lane
end

-- Difference 3.
local function convert_holders(data)
  for name, lane in pairs(data.lanes) do
    local holder = lane.entry and data.tasks[lane.latest]
    if holder then
      holder.entry = lane.entry
      holder.passed = 1
      holder.fields = nil
      holder.before = nil
      holder.after = nil
      lane.entry = nil
      data.checks[lane.latest] = data.checks[name]
      data.checks[name] = nil
    end
  end
end

-- Difference 4.
local function round_checks(data, now)
  for name, time in pairs(data.checks) do
    if tonumber(time) <= now + FIRST_CHECK_MICROS then data.checks[name] = 'within a second' end
  end
end

-- Difference 5.
local function drop_meaningless_values(data)
  for _, lane in pairs(data.lanes) do
    if not lane.first then
      lane.last = nil
    elseif data.tasks[lane.first] then
      data.tasks[lane.first].before = nil
    end
  end
end

-- Describes the data after a `run` of server.lua, together with its reply and what it has published.
function snapshot.take(run, last_old_id, now)
  local data = read_data()
  data.script = {reply = run.reply, published = run.published}

  convert_holders(data)
  round_checks(data, now)
  drop_meaningless_values(data)
  name_new_entries(data, last_old_id)
  if run.script == 'settle/end_runs.lua' then group_new_entries_by_lane(data) end

  local names = name_new_tasks(run.reply, last_old_id)
  local function rename(text)
    if not next(names) then return text end
    return (text:gsub('%f[%d]%d+%-%d+', names))
  end

  local texts = {}
  for key, content in pairs(data) do
    for name, value in pairs(content) do texts[rename(key .. ' ' .. name)] = rename(show(value)) end
  end
  return texts
end

return snapshot

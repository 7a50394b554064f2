-- The records of a queue's limits, as ../limits.rs describes them. Each is read once, changed in memory, and written by `save`.
--#include "../../../lua/time.lua"
--#include "../includes/emptied.lua"
--#include "../includes/lists.lua"
--#include "encoding.lua"

-- The name of a lane's limit, and its position.
local function limit_of_lane(name)
  local at = string.find(name, '\t', 1, true) + 1
  return string.sub(name, 1, at), string.byte(name, at) - 48
end

-- The two lanes in the name of a pair's lane. Nothing for any other.
local function split_pair(name) return string.match(name, '^([^\t]*\t[^\t]*)\t(.*)$') end

-- The quiet time and its maximum in ms, as `quiet,maximum`, if the task with this lane list coalesces.
local function coalescing_rule(list) return string.match(list, '^coalesce (%S+)') end

local function is_rate(lane) return lane.position % 2 == 0 end

-- Returns the µs between two starts (0 for concurrency) and the burst. A removed limit has no numbers.
local function read_numbers(numbers)
  local count, period, burst = string.match(numbers, '(%d+) (%d+) (%d+)')
  if not count then return 0, math.huge end
  return period / count, tonumber(burst)
end

local function size_of_fields(fields)
  if type(fields) ~= 'table' then return type(fields) == 'string' and #fields or fields end
  return size_of(fields)
end

local function limit_records(keys)
  local now, limits, lanes, tasks, large_fields = server_micros(), {}, {}, {}, {}
  -- `checks` has the new time of each check that changes, or false to remove it.
  local checks, first_check = {}, to_score(now + FIRST_CHECK)
  -- The same for `held`: '0' for each lane that gets a line, and false for each whose line ends.
  local listed = {}
  local self = {keys = keys, now = now, lanes = lanes, lanes_at = {{}, {}, {}, {}}, tasks = tasks, checks = checks,
    listed = listed, first_check = first_check, peeks = 0}

  function self.limit(name)
    if limits[name] then return limits[name] end
    local stored = redis.call('HGET', keys.limits, name)
    local limit = stored and cjson.decode(stored) or {numbers = '', declared = 0, users = 0, waiting = 0, admitted = 0}
    limit.interval, limit.burst = read_numbers(limit.numbers)
    limits[name] = limit
    return limit
  end

  function self.limit_of(lane) return lanes[lane] and lanes[lane].limit or self.limit((limit_of_lane(lane))) end

  function self.all_limits()
    local all, stored = {}, call_or({}, 'HGETALL', keys.limits)
    for i = 1, #stored, 2 do all[#all + 1] = self.limit(stored[i]) end
    return all
  end

  function self.count_held_back()
    local count = 0
    for _, limit in ipairs(self.all_limits()) do count = count + limit.waiting end
    return math.floor(count)
  end

  function self.lane(name)
    if lanes[name] then return lanes[name] end
    local limit_name, position = limit_of_lane(name)
    local limit, stored = self.limit(limit_name), redis.call('HGET', keys.lanes, name)
    if not stored then limit.users = limit.users + 1 end
    local lane = decode_lane(stored, limit, now)
    lane.name, lane.position, lane.is_pair = name, position, string.find(name, '\t', #limit_name, true)
    lanes[name] = lane
    table.insert(self.lanes_at[position], lane)
    return lane
  end

  -- A task has a permit of each of the first `passed` lanes, but no longer of a rate once it has started. Only a
  -- held-back task has `fields`: their list, the message alone if that implies the rest, or their size if stored apart.
  local function read_task(id)
    local stored = redis.call('HGET', keys.tasks, id)
    if not stored then return false end
    local entry, first_entry, passed, has_started, before, after, fields, a, b, c, d, open_batch, order = cmsgpack.unpack(stored)
    local task = {id = id, entry = entry or id, first_entry = first_entry or id, passed = passed, has_started = has_started,
      before = before, after = after, fields = fields, lanes = {a, b, c, d}}
    if open_batch or order then task.open_batch, task.order = open_batch, order end
    return task
  end

  -- A holder's own record may still say that it is held back. Loading it makes it an ordinary admitted task.
  function self.task(id)
    if tasks[id] ~= nil then return tasks[id] end
    local task = read_task(id)
    local lane = task and #task.lanes == 1 and self.lane(task.lanes[1])
    if lane and lane.entry and lane.latest == id then
      task.entry, task.passed, task.fields, task.before, task.after, lane.entry = lane.entry, 1, nil, nil, nil, nil
      checks[lane.name], checks[id] = false, first_check
    end
    tasks[id] = task or nil
    return task
  end

  -- Reads a task that is in a line, and does not save it.
  function self.peek(id)
    self.peeks = self.peeks + 1
    if tasks[id] ~= nil then return tasks[id] end
    return read_task(id)
  end

  function self.list_fields(id, fields)
    if type(fields) == 'number' then fields = cmsgpack.unpack(redis.call('HGET', keys.tasks, id .. ' ')) end
    return type(fields) == 'string' and {'payload', fields, 'retry', id .. ' 0 '} or fields
  end

  -- Removes a task's fields, and returns their list.
  function self.take_fields(task)
    local fields = task.fields
    if type(fields) == 'number' then large_fields[task.id .. ' '] = false end
    task.fields = nil
    return self.list_fields(task.id, fields)
  end

  -- Returns the names and values to write, and the names to delete.
  local function encode_all(all, encode)
    local kept, removed = {}, {}
    for name, record in pairs(all) do
      local value = record and encode(record)
      if value then push_pair(kept, name, value) else removed[#removed + 1] = name end
    end
    return kept, removed
  end

  local function save(key, all, encode)
    local kept, removed = encode_all(all, encode)
    call_in_parts('HSET', key, kept)
    call_in_parts('HDEL', key, removed)
  end

  -- Sets the members that have a score, and removes those that have false.
  function self.save_scores(key, scores)
    local kept, removed = {}, {}
    for name, score in pairs(scores) do
      if score then push_pair(kept, score, name) else removed[#removed + 1] = name end
    end
    call_in_parts('ZADD', key, kept)
    call_in_parts('ZREM', key, removed)
  end

  local function encode_task(task)
    local id, fields = task.id, task.fields
    local size = size_of_fields(fields or 0)
    if size > INLINE_BYTES and type(fields) ~= 'number' then large_fields[id .. ' '], fields = fields, size end
    local rest, count = task.lanes, #task.lanes
    if task.open_batch or task.order then rest, count = {rest[1], rest[2], rest[3], rest[4], task.open_batch, task.order}, 6 end
    return cmsgpack.pack(task.entry ~= id and task.entry, task.first_entry ~= id and task.first_entry, task.passed,
      task.has_started, task.before, task.after, fields, unpack(rest, 1, count))
  end

  function self.save()
    local kept_tasks, removed_tasks = encode_all(tasks, encode_task)
    local kept_fields, removed_fields = encode_all(large_fields, cmsgpack.pack)
    -- In this order, a record never names fields that are missing.
    call_in_parts('HSET', keys.tasks, kept_fields)
    call_in_parts('HSET', keys.tasks, kept_tasks)
    call_in_parts('HDEL', keys.tasks, removed_tasks)
    call_in_parts('HDEL', keys.tasks, removed_fields)
    save(keys.lanes, lanes, function(lane)
      if lane.was_listed ~= (lane.first and true or false) then listed[lane.name] = not lane.was_listed and '0' end
      local has_tasks = lane.admitted > 0 or lane.first
      if not has_tasks then lane.postponed_until = nil end
      if has_tasks or lane.spent > 0 or lane.newest then return encode_lane(lane, now) end
      lane.limit.users = lane.limit.users - 1
    end)
    save(keys.limits, limits, function(limit)
      limit.interval, limit.burst = nil, nil
      return limit.users > 0 and cjson.encode(limit)
    end)
    self.save_scores(keys.held, listed)
    self.save_scores(keys.checks, checks)
  end
  return self
end

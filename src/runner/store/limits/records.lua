-- The records of a queue's limits, as mod.rs describes them. Each is read once, changed in memory, and written by `save`.

local function call_in_parts(command, key, values)
  for i = 1, #values, 2000 do redis.call(command, key, unpack(values, i, math.min(i + 1999, #values))) end
end

local function push_pair(list, first, second)
  local count = #list
  list[count + 1], list[count + 2] = first, second
end

-- The name of a lane's limit, and its position.
local function limit_of_lane(name)
  local at = string.find(name, '\t', 1, true) + 1
  return string.sub(name, 1, at), string.byte(name, at) - 48
end

local function is_rate(lane) return lane.position % 2 == 0 end

-- Returns the µs between two starts (0 for concurrency) and the burst. A removed limit has no numbers.
local function read_numbers(numbers)
  local count, period, burst = string.match(numbers, '(%d+) (%d+) (%d+)')
  if not count then return 0, math.huge end
  return period / count, tonumber(burst)
end

local function limit_records(keys)
  local time = redis.call('TIME')
  local now, limits, lanes, tasks = time[1] * 1000000 + time[2], {}, {}, {}
  local self = {now = now, lanes = lanes, lanes_at = {{}, {}, {}, {}}, tasks = tasks}

  function self.limit(name)
    if limits[name] then return limits[name] end
    local stored = redis.call('HGET', keys.limits, name)
    local limit = stored and cjson.decode(stored) or {numbers = '', declared = 0, users = 0, waiting = 0, admitted = 0}
    limit.interval, limit.burst = read_numbers(limit.numbers)
    limits[name] = limit
    return limit
  end

  function self.limit_of(lane) return lanes[lane] and lanes[lane].limit or self.limit((limit_of_lane(lane))) end

  -- A lane's `spent` is the part of its burst that recent starts have used up. It shrinks at the limit's rate.
  -- `latest` is the task that got its last permit.
  function self.lane(name)
    if lanes[name] then return lanes[name] end
    local limit_name, position = limit_of_lane(name)
    local limit, stored = self.limit(limit_name), redis.call('HGET', keys.lanes, name)
    local admitted, waiting, spent, at, timer, latest = 0, 0, 0, now, 0, nil
    if stored then
      admitted, waiting, spent, at, timer, latest = cmsgpack.unpack(stored)
    else
      limit.users = limit.users + 1
    end
    if limit.interval == 0 then
      spent = 0
    else
      spent = math.max(math.min(spent, limit.burst + 0.5) - math.max(now - at, 0) / limit.interval, 0)
    end
    lanes[name] = {name = name, limit = limit, position = position, admitted = admitted, waiting = waiting,
      spent = spent, timer = timer, latest = latest}
    table.insert(self.lanes_at[position], lanes[name])
    return lanes[name]
  end

  -- A task has a permit of each of the first `passed` lanes, but no longer of a rate once it has started. Only a
  -- held-back task has `fields`, and perhaps `last`, which follow the field `permit`.
  function self.task(id)
    local task = tasks[id]
    if task ~= nil then return task end
    local stored = redis.call('HGET', keys.tasks, id)
    if not stored then return false end
    local entry, first_entry, names, passed, has_started, fields, last, arrival = cmsgpack.unpack(stored)
    task = {id = id, entry = entry, first_entry = first_entry, lanes = names, passed = passed,
      has_started = has_started, fields = fields, last = last, arrival = arrival}
    tasks[id] = task
    return task
  end

  local function save(key, records, encode)
    local kept, removed = {}, {}
    for name, record in pairs(records) do
      local value = record and encode(record)
      if value then push_pair(kept, name, value) else removed[#removed + 1] = name end
    end
    call_in_parts('HSET', key, kept)
    call_in_parts('HDEL', key, removed)
  end

  function self.save()
    save(keys.tasks, tasks, function(task)
      return cmsgpack.pack(task.entry, task.first_entry, task.lanes, task.passed, task.has_started, task.fields,
        task.last, task.arrival)
    end)
    save(keys.lanes, lanes, function(lane)
      if lane.admitted > 0 or lane.waiting > 0 or lane.spent > 0 then
        return cmsgpack.pack(lane.admitted, lane.waiting, lane.spent, now, lane.timer, lane.latest)
      end
      lane.limit.users = lane.limit.users - 1
    end)
    save(keys.limits, limits, function(limit)
      limit.interval, limit.burst = nil, nil
      return limit.users > 0 and cjson.encode(limit)
    end)
  end
  return self
end

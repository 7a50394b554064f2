-- The rules by which tasks pass their limits. A script calls `commit` last, which admits whoever may go next.

-- For how many seconds only looser declarations must arrive before they apply, and when a permit is first checked (µs).
local LOOSEN_AFTER, FIRST_CHECK = 3, 1000000
-- Of the digits and the space between the lane and the id of a held-back task.
local TURN_LENGTH = 26
local ONE_AT_A_TIME = '1 0 1'

-- The limits' keys start at KEYS[at].
local function open_limits(stream, at)
  local keys = {limits = KEYS[at], lanes = KEYS[at + 1], tasks = KEYS[at + 2], held = KEYS[at + 3],
    timers = KEYS[at + 4], checks = KEYS[at + 5]}
  local self = limit_records(keys)
  self.keys = keys
  local now, joined, left, admitted, checks, unchecked = self.now, {}, {}, {}, {}, {}
  local tasks_left, bytes_left = 1000, 1048576
  local function score(micros) return string.format('%.0f', math.ceil(micros)) end
  local first_check = score(now + FIRST_CHECK)

  local function count(lane, counter, change)
    local own, total = lane[counter] + change, lane.limit[counter] + change
    lane[counter], lane.limit[counter] = own > 0 and own or 0, total > 0 and total or 0
  end

  -- How many more tasks may start. With a burst of 1, a fast rate admits early, to make up for the trip to a worker.
  function self.allowance(lane)
    local burst, interval = lane.limit.burst, lane.limit.interval
    return burst - lane.spent + (burst == 1 and interval <= 100000 and 0.5 or 1e-9)
  end
  local function room(lane) return self.allowance(lane) - lane.admitted end

  -- A task's first lane is in dispatch order. Later ones are in order of arrival, or the oldest key would always go first.
  local arrivals = 0
  local function next_arrival()
    arrivals = arrivals + 1
    return string.format('%d-%d', now / 1000, now % 1000 * 1000000 + arrivals)
  end

  local function held_member(task)
    local ms, number = string.match(task.arrival or task.first_entry, '(%d+)-(%d+)')
    return task.lanes[task.passed + 1] .. string.format('%015d%010d ', ms, number) .. task.id
  end

  -- The strictest declaration of a live instance wins. A producer's counts until an instance has made one. A looser one
  -- has to be repeated, since an expiry would let it win after every outage.
  function self.declare(name, numbers, source)
    local limit, ms, interval, burst = self.limit(name), math.floor(now / 1000), read_numbers(numbers)
    if source == 'producer' and limit.source then return end
    local is_looser = interval < limit.interval or interval == limit.interval and burst > limit.burst
    if is_looser and (limit.source == 'worker' or numbers == '') then
      if math.abs(ms - limit.declared) >= 900 then limit.declared, limit.disputed = ms, limit.disputed + 1 end
      if limit.disputed < LOOSEN_AFTER then return end
    end
    -- The timers are also wrong after the clock was set back.
    if limit.waiting > 0 and (numbers ~= limit.numbers or ms < limit.declared) then limit.revisit_from = name end
    limit.numbers, limit.interval, limit.burst = numbers, interval, burst
    limit.source, limit.declared, limit.disputed = source, ms, 0
  end

  -- Declares the limits of a lane list, and returns the lanes' names.
  function self.declare_all(list, source)
    local names = {}
    for numbers, name in string.gmatch(list, '(%d+ %d+ %d+) ([^\n]+)') do
      self.declare(limit_of_lane(name), numbers, source)
      names[#names + 1] = name
    end
    return names
  end

  function self.new_task(id, entry)
    self.tasks[id] = {id = id, entry = entry, first_entry = entry, lanes = {}, passed = 0}
    return self.tasks[id]
  end

  local function count_users(names, change)
    for i = 1, #names do
      local limit = self.limit_of(names[i])
      limit.users = limit.users + change
    end
  end

  function self.set_lanes(task, names)
    count_users(task.lanes, -1)
    count_users(names, 1)
    task.lanes = names
  end

  -- Gives up all of a task's permits but the first `kept`.
  function self.rewind(task, kept)
    for i = kept + 1, task.passed do
      local lane = self.lane(task.lanes[i])
      if not (is_rate(lane) and task.has_started) then count(lane, 'admitted', -1) end
    end
    task.passed, task.has_started = kept, false
  end

  -- Takes permits until a lane holds the task back. Returns whether it has them all.
  function self.advance(task)
    for i = task.passed + 1, #task.lanes do
      local lane = self.lane(task.lanes[i])
      if lane.waiting > 0 or room(lane) < 1 then
        count(lane, 'waiting', 1)
        task.arrival = i > 1 and next_arrival()
        push_pair(joined, '0', held_member(task))
        return false
      end
      count(lane, 'admitted', 1)
      task.passed, lane.latest = i, task.id
    end
    return true
  end

  -- A rate is charged at the start. Until then its permits reserve the burst, so admitted tasks cannot pile up.
  function self.start(task)
    if task.has_started or task.passed < #task.lanes then return end
    for _, name in ipairs(task.lanes) do
      local lane = self.lane(name)
      if is_rate(lane) then count(lane, 'admitted', -1) end
      if lane.limit.interval > 0 then lane.spent = lane.spent + 1 end
    end
    task.has_started = true
  end

  function self.check_after(task, micros) push_pair(checks, score(micros + FIRST_CHECK), task.id) end
  function self.stop_checking(id) unchecked[#unchecked + 1] = id end

  function self.remove(task)
    if task.fields then
      count(self.lane(task.lanes[task.passed + 1]), 'waiting', -1)
      left[#left + 1] = held_member(task)
    end
    self.rewind(task, 0)
    count_users(task.lanes, -1)
    self.tasks[task.id], unchecked[#unchecked + 1] = false, task.id
  end

  function self.task_ended(id)
    local task = self.task(id)
    if task and not task.fields then self.remove(task) end
  end

  -- Only a limit of 1 keeps its permit while a task waits for a retry, since only that one promises an order.
  function self.task_failed(id, due_ms, entry)
    local task = self.task(id)
    if not task or task.fields then return end
    if self.lane(task.lanes[1]).limit.numbers ~= ONE_AT_A_TIME then return self.remove(task) end
    self.rewind(task, 1)
    task.entry = entry or task.entry
    self.check_after(task, due_ms * 1000)
  end

  -- An id that no other task of the stream has or will get.
  local function new_id()
    local id = redis.call('XADD', stream, '*', 'payload', '')
    redis.call('XDEL', stream, id)
    return id
  end

  self.new_id, self.first_check = new_id, first_check

  -- Adds a new task, and returns its id.
  function self.add(fields, list, id)
    local entry = new_id()
    local task = self.new_task(id or entry, entry)
    task.fields = fields
    self.set_lanes(task, self.declare_all(list, 'producer'))
    if self.advance(task) then admitted[#admitted + 1] = task end
    return task.id
  end

  local function admit_from(lane)
    local from = lane.name
    while lane.waiting > 0 and room(lane) >= 1 and tasks_left > 0 and bytes_left > 0 do
      local member = redis.call('ZRANGE', keys.held, '(' .. from, '(' .. lane.name .. '~', 'BYLEX', 'LIMIT', '0', '1')[1]
      if not member then return count(lane, 'waiting', -lane.waiting) end
      local task = self.task(string.sub(member, #lane.name + TURN_LENGTH + 1))
      from, left[#left + 1], tasks_left = member, member, tasks_left - 1
      if task and task.fields and task.lanes[task.passed + 1] == lane.name then
        count(lane, 'waiting', -1)
        count(lane, 'admitted', 1)
        task.passed, lane.latest, bytes_left = task.passed + 1, task.id, bytes_left - #task.fields[2]
        if self.advance(task) then admitted[#admitted + 1] = task end
      end
    end
  end

  -- Returns the admitted tasks' entries. Their ids are chosen here, since a permit names its entry.
  local function make_entries()
    if #admitted == 0 then return admitted end
    local entries, ms, number = {}, string.match(new_id(), '(%d+%-)(%d+)')
    for i, task in ipairs(admitted) do
      task.entry = ms .. string.format('%d', number + i)
      local fields, permit = task.fields, task.entry .. '\n'
      for _, name in ipairs(task.lanes) do
        local numbers = self.limit_of(name).numbers
        if numbers ~= '' then permit = permit .. numbers .. ' ' .. name .. '\n' end
      end
      push_pair(fields, 'permit', permit)
      if task.last then
        for _, value in ipairs(task.last) do fields[#fields + 1] = value end
      else
        push_pair(fields, 'retry', task.id .. ' 0 ')
      end
      entries[i], task.fields, task.last = fields, nil, nil
      push_pair(checks, first_check, task.id)
    end
    return entries
  end

  -- When a lane needs a visit: to admit a task, or to delete its record. 0 if a start or an end will see to it.
  local function timer_of(lane)
    local interval = lane.limit.interval
    if lane.waiting > 0 and lane.admitted < lane.limit.burst then return now + math.max(1 - room(lane), 0) * interval end
    if lane.admitted > 0 or lane.spent == 0 then return 0 end
    return math.ceil((now + lane.spent * interval) / 1000000) * 1000000
  end

  -- The µs until the first timer, or false.
  function self.next_timer()
    local first = redis.call('ZRANGE', keys.timers, 0, 0, 'WITHSCORES')[2]
    return first and math.max(first - now, 0) or false
  end

  local function set_timers(is_quiet)
    local set, cleared, first = {}, {}, math.huge
    for name, lane in pairs(self.lanes) do
      local timer = timer_of(lane)
      if timer > 0 then push_pair(set, score(timer), name) elseif lane.timer > 0 then cleared[#cleared + 1] = name end
      if timer > 0 then first = math.min(first, timer) end
      lane.timer = timer
    end
    if #set > 0 and not is_quiet and first - now + 1000 < (self.next_timer() or math.huge) then
      -- If the user may not publish, an instance finds the timer within a second.
      redis.pcall('PUBLISH', 'taskrunner:wake:' .. keys.limits, 'timer')
    end
    call_in_parts('ZADD', keys.timers, set)
    call_in_parts('ZREM', keys.timers, cleared)
  end

  -- Redis rolls nothing back, so a missing permission or a wrong type has to fail before the first change.
  function self.check_access()
    redis.call('HDEL', keys.tasks, '')
    redis.call('XDEL', stream, '0-0')
    redis.call('ZRANGE', keys.timers, '1', '0')
    redis.call('ZREM', keys.checks, '')
    redis.call('ZADD', keys.held, 'XX', '0', '')
  end

  -- A caller that waits for the next timer itself passes `is_quiet`. Its changes are saved even if it has read no lane.
  function self.commit(is_quiet)
    if not (next(self.lanes) or self.has_changed or is_quiet) then return end
    self.check_access()
    -- A task only moves on to later positions, so each lane needs one visit.
    for position = 1, 4 do
      call_in_parts('ZADD', keys.held, joined)
      joined = {}
      for _, lane in ipairs(self.lanes_at[position]) do admit_from(lane) end
    end
    local entries = make_entries()
    set_timers(is_quiet)
    self.save()
    for i, fields in ipairs(entries) do redis.call('XADD', stream, admitted[i].entry, unpack(fields)) end
    call_in_parts('ZREM', keys.held, left)
    call_in_parts('ZREM', keys.checks, unchecked)
    call_in_parts('ZADD', keys.checks, checks)
  end
  return self
end

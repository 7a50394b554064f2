-- The rules by which tasks pass their limits. A script calls `commit` last, which admits whoever may go next.
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/emptied.lua"
--#include "../includes/lists.lua"
--#include "entries.lua"
--#include "line.lua"
--#include "records.lua"

-- For how many seconds only looser declarations must arrive before they apply.
local LOOSEN_AFTER = 3
local ONE_AT_A_TIME = '1 0 1'

-- Whether one coalescing rule holds tasks back for less time than another.
local function is_shorter(rule, other)
  local quiet, at_most, other_quiet, other_at_most = string.match((rule or '0,0') .. ',' .. (other or '0,0'), '(%d+),(%d+),(%d+),(%d+)')
  return (quiet == other_quiet and at_most - other_at_most or quiet - other_quiet) < 0
end

local function set_coalescing(limit, name, rule)
  if limit.waiting > 0 then limit.revisit_from = name end
  limit.coalescing = rule
end

local function open_limits(queue)
  local self = limit_records(queue)
  -- The tasks that have got all their permits, and that `commit` appends to the stream.
  self.admitted = {}
  local now, checks, admitted = self.now, self.checks, self.admitted
  local tasks_left, bytes_left = BUDGET_TASKS, BUDGET_BYTES

  local function count_admitted(lane, change)
    lane.admitted = math.max(lane.admitted + change, 0)
    if not lane.is_pair then lane.limit.admitted = math.max(lane.limit.admitted + change, 0) end
  end

  -- How many more tasks may start. With a burst of 1, a fast rate admits early, to make up for the trip to a worker.
  function self.allowance(lane)
    local burst, interval = lane.limit.burst, lane.limit.interval
    return burst - lane.spent + (burst == 1 and interval <= 100000 and 0.5 or 1e-9)
  end
  -- The end of a coalescing key's quiet time and postponement, unless both have passed.
  local function closed_until(lane)
    local time = (lane.quiet_until or lane.postponed_until) and math.max(lane.quiet_until or 0, lane.postponed_until or 0)
    return time and time > now and time
  end
  local function room(lane) return closed_until(lane) and 0 or self.allowance(lane) - lane.admitted end

  -- The strictest declaration of a live instance wins. A producer's counts until an instance has made one. A looser one
  -- has to be repeated, since an expiry would let it win after every outage.
  function self.declare(name, numbers, source, rule)
    local limit = self.limit(name)
    local has_new_rule = rule ~= limit.coalescing and string.sub(name, -1) == '1'
    if source == 'producer' and limit.source then
      if has_new_rule and rule and not (limit.source == 'worker' and limit.coalescing) then set_coalescing(limit, name, rule) end
      return
    end
    local ms, interval, burst = math.floor(now / 1000), read_numbers(numbers)
    local is_looser = interval < limit.interval or interval == limit.interval and burst > limit.burst
      or has_new_rule and is_shorter(rule, limit.coalescing)
    if is_looser and (limit.source == 'worker' or numbers == '') then
      if math.abs(ms - limit.declared) >= 900 then limit.declared, limit.disputed = ms, limit.disputed + 1 end
      if limit.disputed < LOOSEN_AFTER then return end
    end
    if has_new_rule then set_coalescing(limit, name, rule) end
    -- The timers are also wrong after the clock was set back.
    if limit.waiting > 0 and (numbers ~= limit.numbers or ms < limit.declared) then limit.revisit_from = name end
    limit.numbers, limit.interval, limit.burst = numbers, interval, burst
    limit.source, limit.declared, limit.disputed = source, ms, 0
  end

  -- Declares the limits of a lane list, and returns the lanes' names.
  function self.declare_all(list, source)
    local names, rule = {}, coalescing_rule(list)
    for numbers, name in string.gmatch(list, '(%d+ %d+ %d+) ([^\n]+)') do
      self.declare(limit_of_lane(name), numbers, source, rule)
      names[#names + 1] = name
    end
    return names
  end

  function self.new_task(id, entry, first_entry)
    self.tasks[id] = {id = id, entry = entry, first_entry = first_entry or entry, lanes = {}, passed = 0}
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
      if not (is_rate(lane) and task.has_started) then count_admitted(lane, -1) end
    end
    task.passed, task.has_started = kept, false
  end

  local function grant(lane, task)
    -- The lane can name only one task, so its holder gets a record of its own.
    if lane.entry then self.task(lane.latest) end
    count_admitted(lane, 1)
    task.passed, lane.latest, lane.entry = task.passed + 1, task.id, nil
    if lane.quiet_until or lane.postponed_until or lane.place then lane.quiet_until, lane.postponed_until, lane.place = nil, nil, nil end
  end

  -- Gives a new task the permits of one with the same first lane, which the caller then removes. Returns whether it has also
  -- got its place in a line.
  function self.inherit(task, old)
    local is_alike = table.concat(task.lanes, '\n') == table.concat(old.lanes, '\n')
    for i = 1, is_alike and old.passed or 1 do grant(self.lane(task.lanes[i]), task) end
    local held_by = is_alike and old.fields and task.lanes[task.passed + 1]
    if held_by then join_line(self, self.lane(held_by), task, old) end
    return held_by
  end

  -- A task that is first in the line of `turn` need not wait behind the others there.
  local function is_free(lane, turn) return room(lane) >= 1 and (lane == turn or not lane.first) end
  self.is_free = is_free

  -- Takes the permits of both keyed limits, or neither; see ../limits.rs. Returns whether the task has passed them.
  local function pass_pair(task, turn)
    local lanes = task.lanes
    local first, second = split_pair(lanes[1])
    if not first then
      if select(2, limit_of_lane(lanes[2])) ~= 2 or self.limit_of(lanes[1]).burst == 1 then return true end
      first, second = lanes[1], lanes[2]
      if task.passed == 1 then turn = self.lane(first) end
      self.rewind(task, 0)
    end
    local full = not is_free(self.lane(first), turn) and first or not is_free(self.lane(second), turn) and second
    if not full then
      self.rewind(task, 0)
      self.set_lanes(task, {first, second, lanes[3], lanes[4]})
      grant(self.lane(first), task)
      grant(self.lane(second), task)
      return true
    end
    local pair = self.lane(first .. '\t' .. second)
    self.set_lanes(task, {pair.name, full, lanes[3], lanes[4]})
    if task.passed == 0 and is_free(pair) then grant(pair, task) end
    join_line(self, self.lane(task.lanes[task.passed + 1]), task)
    return false
  end

  -- Takes permits until a lane holds the task back. Returns whether it has them all.
  function self.advance(task, turn)
    if task.lanes[2] and task.passed < 2 and not pass_pair(task, turn) then return false end
    for i = task.passed + 1, #task.lanes do
      local lane = self.lane(task.lanes[i])
      if not is_free(lane) then
        join_line(self, lane, task)
        return false
      end
      grant(lane, task)
    end
    return true
  end

  -- A rate is charged at the start, or just after it. Until then its permits reserve the burst, so admitted tasks cannot pile up.
  function self.start(task)
    if task.has_started or task.passed < #task.lanes then return end
    for _, name in ipairs(task.lanes) do
      local lane = self.lane(name)
      if is_rate(lane) then count_admitted(lane, -1) end
      if lane.limit.interval > 0 then lane.spent = lane.spent + 1 end
    end
    task.has_started = true
  end

  -- Charges a task that has started without asking. It is safe to repeat.
  function self.charge(id, entry)
    local task = self.task(id)
    if task and task.entry == entry and not task.fields then self.start(task) end
  end

  function self.check_after(task, micros) checks[task.id] = to_score(micros + FIRST_CHECK) end

  -- Returns the fields of a task that was held back.
  function self.remove(task)
    local held_by = task.fields and task.lanes[task.passed + 1]
    if not (held_by and is_stray(self, task)) then
      if held_by then leave_line(self, self.lane(held_by), task) end
      count_users(task.lanes, -1)
    end
    local fields = task.fields and self.take_fields(task)
    self.rewind(task, 0)
    self.tasks[task.id], checks[task.id] = false, false
    return fields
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
    task.entry, self.lane(task.lanes[1]).place = entry or task.entry, nil
    self.check_after(task, due_ms * 1000)
  end

  -- Returns an id for a new task, which no entry has or will get.
  function self.reserve_id()
    self.check_access()
    local id = append(queue, next_id(queue), 'payload', '')
    redis.call('XDEL', queue.stream, id)
    return id
  end

  -- The id of the next entry, which has to be appended before any other. A permit names its entry, and so needs it first.
  function self.entry_id()
    if not queue.has_appended then self.reserve_id() end
    return next_id(queue)
  end

  -- Reserving the last id reserves those before it.
  function self.reserve_ids(count)
    local ids = {}
    for i = 1, count do ids[i] = i < count and self.entry_id() or self.reserve_id() end
    return ids
  end

  -- Adds a new task, whose message is its first field, and returns its id. `enter` replaces `advance`.
  function self.add(fields, list, id, enter)
    id = id or self.reserve_id()
    local task = self.new_task(id, id)
    task.fields = stored_fields(id, fields)
    self.set_lanes(task, self.declare_all(list, 'producer'))
    if (enter or self.advance)(task) then admitted[#admitted + 1] = task end
    return id
  end

  local function admit_from(lane)
    while lane.first and room(lane) >= 1 and tasks_left > 0 and bytes_left > 0 do
      local task = self.task(lane.first)
      if not (task and task.fields) then
        -- Somebody has deleted the records.
        lane.first, lane.last = nil, nil
        return
      end
      tasks_left, bytes_left = tasks_left - 1, bytes_left - size_of_fields(task.fields)
      leave_line(self, lane, task)
      if not (task.passed == 1 and split_pair(task.lanes[1])) then grant(lane, task) end
      if self.advance(task, lane) then admitted[#admitted + 1] = task end
    end
  end

  -- Returns the arguments of `append_admitted` for a task.
  local function make_entry(task)
    task.entry = self.entry_id()
    local permit, lane = task.entry .. '\n', self.lane(task.lanes[1])
    for _, name in ipairs(task.lanes) do
      local numbers = self.limit_of(name).numbers
      if numbers ~= '' then permit = permit .. numbers .. ' ' .. name .. '\n' end
    end
    local is_holder = #task.lanes == 1 and not is_rate(lane) and lane.latest == task.id
    if is_holder then lane.entry = task.entry end
    checks[is_holder and lane.name or task.id] = self.first_check
    return {task.entry, task.id, self.take_fields(task), permit}
  end

  -- When a lane needs a visit: to admit a task, or to delete its record. 0 if a start or an end will see to it.
  local function timer_of(lane)
    local interval = lane.limit.interval
    if lane.first and lane.admitted < lane.limit.burst then
      local opens_at = closed_until(lane)
      if not opens_at then return now + math.max(1 - room(lane), 0) * interval end
      -- An earlier timer stays, since an instance that wakes for nothing takes it that another one keeps the time.
      return lane.timer > now and math.min(lane.timer, opens_at) or opens_at
    end
    if lane.newest and lane.admitted == 0 then
      -- timers.lua forgets the last run. The pauses grow, since a backlog can keep it for long.
      return lane.timer > now and lane.timer or math.ceil((now + math.min(2 * math.abs(now - lane.ended_at), 3.6e9) + 1) / 1000000) * 1000000
    end
    if lane.admitted > 0 or lane.spent == 0 then return 0 end
    return math.ceil((now + lane.spent * interval) / 1000000) * 1000000
  end

  -- The µs until the first timer, or false.
  function self.next_timer()
    local first = call_or({}, 'ZRANGE', queue.timers, 0, 0, 'WITHSCORES')[2]
    return first and math.max(math.floor(first - now), 0) or false
  end

  -- Returns the lanes whose timer has to be removed.
  local function set_timers(is_quiet)
    local timers, cleared, first = {}, {}, math.huge
    for name, lane in pairs(self.lanes) do
      local timer = timer_of(lane)
      if timer > 0 then
        timers[name], first = to_score(timer), math.min(first, timer)
      elseif lane.timer > 0 then
        cleared[#cleared + 1] = name
      end
      lane.timer = timer
    end
    if first < math.huge and not is_quiet and first - now + 1000 < (self.next_timer() or math.huge) then
      -- If the user may not publish, an instance finds the timer within a second.
      redis.pcall('PUBLISH', 'taskrunner:wake:' .. queue.limits, 'timer')
    end
    self.save_scores(queue.timers, timers)
    return cleared
  end

  function self.check_access()
    if self.is_checked then return end
    check_access(queue.tasks, 'HDEL', 'HSET')
    check_access(queue.stream, 'XDEL')
    check_access(queue.timers, 'ZRANGE')
    check_access(queue.checks, 'ZREM')
    check_access(queue.held, 'ZADD')
    self.is_checked = true
  end

  -- A caller that waits for the next timer itself passes `is_quiet`. Its changes are saved even if it has read no lane.
  function self.commit(is_quiet)
    if not (next(self.lanes) or self.has_changed or is_quiet) then return end
    self.check_access()
    -- A task that passes its pair makes room in a lane that may have had its visit.
    repeat
      local before = tasks_left
      for position = 1, 4 do
        for _, lane in ipairs(self.lanes_at[position]) do admit_from(lane) end
      end
    until tasks_left == before
    local entries = {}
    for _, task in ipairs(admitted) do
      -- Unless a later one has replaced it.
      if self.tasks[task.id] then entries[#entries + 1] = make_entry(task) end
    end
    local cleared = set_timers(is_quiet)
    -- First, since saving deletes the only other copy of these tasks.
    for _, entry in ipairs(entries) do append_admitted(queue, unpack(entry)) end
    self.save()
    -- Last, so that a lane gets another visit if saving fails.
    call_in_parts('ZREM', queue.timers, cleared)
  end
  return self
end

-- A shortcut for the dispatches to a busy key: a new task takes the place of one that waits, and from whose end nothing
-- follows. The rules would have the same result, but here no count changes, and so few records do.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"
--#include "../limits/encoding.lua"
--#include "../limits/entries.lua"
--#include "../stats/steps.lua"
--#include "../workflow/tags.lua"
--#include "debounce.lua"

-- Whether the task with these fields has never run, and has no lock, batch or result.
local function ends_without_effects(id, fields)
  local is_bare = type(fields) == 'string'
  return string.find(is_bare and fields or fields[2], '^{"unique":false') and (is_bare or fields[#fields] == id .. ' 0 ' and tag_of(fields) == '')
end

-- The id of the last entry that the group has fetched. Nothing after an error, which the rules will report.
local function last_delivered(queue)
  local groups = redis.pcall('XINFO', 'GROUPS', queue.stream)
  for i = 1, #groups do
    if value_of(groups[i], 'name') == queue.group then return (value_of(groups[i], 'last-delivered-id')) end
  end
  return not groups.err and '0-0'
end

-- Whether the only task in the lane's line can be swapped. If so, it extends the quiet time.
local function plan_in_line(queue, lane, fields, now)
  if lane.first ~= lane.last or size_of(fields) > INLINE_BYTES then return false end
  local _, _, _, _, _, _, old, _, other_lane = cmsgpack.unpack(redis.call('HGET', queue.tasks, lane.first) or '')
  if not old or type(old) == 'number' or other_lane or not ends_without_effects(lane.first, old) then return false end
  if not lane.quiet_until then lane.held_since = now end
  set_quiet_time(lane, lane.limit.coalescing, now)
  -- The holder's end or the timer will see to it.
  return lane.admitted > 0 or lane.timer > now
end

-- The id and the size of the holder's entry, if that can be swapped. `line` is its lane's line in a lane list.
local function plan_in_stream(queue, lane, line, delivered)
  local entry = lane.entry or lane.latest and (cmsgpack.unpack(redis.call('HGET', queue.tasks, lane.latest) or '') or lane.latest)
  if lane.admitted ~= 1 or not (entry and delivered) or not is_before(delivered, lane.place or entry) then return nil end
  local old = redis.call('XRANGE', queue.stream, entry, entry)[1]
  if old and old[2][4] == entry .. '\n' .. line and ends_without_effects(lane.latest, old[2]) then return entry, size_of(old[2]) end
end

-- Returns the swap for each task that is the last of its key, by position; the last task's lane as it is `stored`; and
-- whether any holder `has_checks` of its own. Nothing if any task needs the rules.
local function plan_swaps(queue, tasks, now)
  local prefix, rule, task = string.match(tasks[1][2], '^(coalesce (%S+)\n)1 0 1 ([^\t]*)[^\n]*\n$')
  if not prefix or tag_of(tasks[1][1]) ~= '' or queue.results ~= '' and cjson.decode(queue.results)[task] then return nil end
  local swaps, seen, limit, bytes_left, delivered = {}, {}, {coalescing = rule, interval = 0}, BUDGET_BYTES, nil
  for i = #tasks, 1, -1 do
    local line = string.sub(tasks[i][2], #prefix + 1)
    if not seen[line] then
      local name, entry, size = string.sub(line, #'1 0 1 ' + 1, -2), nil, 0
      local stored = redis.call('HGET', queue.lanes, name)
      if not stored then return nil end
      local lane = decode_lane(stored, limit, now)
      if not lane.first then
        delivered = delivered or last_delivered(queue)
        entry, size = plan_in_stream(queue, lane, line, delivered)
      end
      if not (entry or lane.first and plan_in_line(queue, lane, tasks[i][1], now)) or bytes_left <= 0 then return nil end
      swaps[i], seen[line], bytes_left = {name = name, line = line, lane = lane, entry = entry}, true, bytes_left - size
      swaps.stored, swaps.has_checks = swaps.stored or stored, swaps.has_checks or entry and not lane.entry
    end
  end
  local declared = redis.call('HGET', queue.limits, task .. '\t1') or ''
  return string.find(declared, '"coalescing":"' .. rule .. '"', 1, true) and swaps
end

-- Appends a new task with the permit of one lane, and returns its id.
local function append_holder(queue, id, fields, line)
  local added = append_admitted(queue, id, id, stored_fields(id, fields), id .. '\n' .. line)
  if added == id then return id end
  -- The stream is ahead of the clock, so the permit names the wrong entry.
  redis.call('XDEL', queue.stream, added)
  return append_holder(queue, next_id(queue), fields, line)
end

-- Adds tasks of one name and with the same headers, and returns their ids. Returns nothing, without a change, if any of them
-- needs the rules.
local function swap_tasks(queue, tasks)
  local now = server_micros()
  local swaps = plan_swaps(queue, tasks, now)
  if not swaps then return nil end
  -- This changes nothing. It comes first, so that a server that is out of memory refuses the tasks.
  redis.call('HSET', queue.lanes, swaps[#tasks].name, swaps.stored)
  check_access(queue.tasks, 'HDEL')
  check_access(queue.stream, 'XDEL')
  if swaps.has_checks then check_access(queue.checks, 'ZADD', 'ZREM') end

  local ids, deleted, lanes, records, replaced = {}, {}, {}, {}, {}
  begin_ids(queue, now)
  for i = 1, #tasks do
    local id, swap = next_id(queue), swaps[i]
    local lane = swap and swap.lane
    if swap and swap.entry then
      id = append_holder(queue, id, tasks[i][1], swap.line)
      if not lane.entry then
        redis.call('ZADD', queue.checks, to_score(now + FIRST_CHECK), swap.name)
        redis.call('ZREM', queue.checks, lane.latest)
      end
      push_pair(records, id, cmsgpack.pack(false, false, 1, nil, nil, nil, nil, swap.name))
      replaced[#replaced + 1], deleted[#deleted + 1] = lane.latest, swap.entry
      if lane.latest ~= swap.entry then redis.pcall('ZREM', queue.index, lane.latest .. ' ' .. swap.entry) end
      lane.entry, lane.latest, lane.place = id, id, lane.place or swap.entry
    elseif i == 1 or i == #tasks then
      -- Reserving the first and the last id reserves those in between.
      id = append(queue, id, 'payload', '')
      deleted[#deleted + 1] = id
    end
    if swap and not swap.entry then
      push_pair(records, id, cmsgpack.pack(false, false, 0, nil, nil, nil, stored_fields(id, tasks[i][1]), swap.name))
      replaced[#replaced + 1], lane.first, lane.last = lane.first, id, id
    end
    ids[i] = id
    if swap then push_pair(lanes, swap.name, encode_lane(lane, now)) end
  end
  redis.call('HSET', queue.tasks, unpack(records))
  redis.call('HSET', queue.lanes, unpack(lanes))
  redis.call('HDEL', queue.tasks, unpack(replaced))
  redis.call('XDEL', queue.stream, unpack(deleted))
  pcall(count_dropped, queue.history, 'replaced', string.match(swaps[#tasks].name, '^[^\t]*'), math.floor(now / 1000000), #tasks)
  return ids
end

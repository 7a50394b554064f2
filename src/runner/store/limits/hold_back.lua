-- Holds back those of some fetched tasks that are new to their limits and have to wait. It leaves the others unchanged.
-- To *hold back* a task is to move it from the stream to the waiting line of a *lane*, which is one key of a limit.
-- KEYS: those of `queue`.
-- ARGV: those of `queue`; then a MessagePack list with, for each task, the list that `read_request` takes.
-- Returns the positions of the tasks that it has held back, from 0, and the µs until the next timer.
--#include "../includes/access.lua"
--#include "../includes/queue.lua"
--#include "fetched.lua"
--#include "rules.lua"

local queue = new_queue(KEYS, ARGV)
local sent_requests = cmsgpack.unpack(ARGV[6])

-- How many records one call reads to find the places of tasks that arrive out of order.
local MOST_PEEKS = BUDGET_ENTRIES

check_access(queue.stream, 'XACK')
local limits = open_limits(queue)
local has_cancellations = redis.call('EXISTS', queue.cancelled) == 1
local lanes_by_list = {}

-- Makes a request, as fetched.lua describes it. This script gets only first deliveries.
local function read_request(values)
  return {
    entry = values[1], consumer = values[2], deliveries = 1,
    id = values[3], batch = values[4], lane_list = values[5],
    kept_values = values[6], last_fields = values[7],
  }
end

-- Returns the names of a list's lanes. The first time, it also reports the list's limits as this worker's; see
-- declarations.lua.
local function declare_lanes(list)
  if not lanes_by_list[list] then lanes_by_list[list] = limits.declare_all(list, 'worker') end
  return lanes_by_list[list]
end

local function has_to_wait(lane_names)
  for _, name in ipairs(lane_names) do
    if not limits.permits.is_free(limits.lane(name)) then return true end
  end
  return false
end

-- Creates a record for a task that has to wait. Returns true if so; the caller then removes its entry from the stream.
local function hold_back(request)
  local lane_names = declare_lanes(request.lane_list)
  if not has_to_wait(lane_names) then return false end
  -- A worker may have asked to start it meanwhile. It has then left the stream, or has a record.
  if not is_still_fetched(queue, request) or limits.peek(request.id) then return false end
  if has_cancellations and is_cancelled(queue, request) then return false end
  local fields = fields_to_hold(queue, request)
  if not fields then return false end

  local task = limits.new_task(request.id, request.entry)
  limits.hold_back(task, fields)
  -- The task gets a copy, since the list of names is shared.
  limits.permits.set_lanes(task, {unpack(lane_names)})
  -- This puts it into the line of its first full lane. Should it pass them all, the commit appends it to the stream again.
  if limits.advance(task) then limits.admit(task) end
  -- It waits at its first lane. The next task probably belongs right behind it, so `find_place` looks there first.
  if task.passed == 0 then limits.lane(task.lanes[1]).just_joined = task end
  return true
end

local held, positions = {}, {}
for i, values in ipairs(sent_requests) do
  if limits.peeks >= MOST_PEEKS then break end
  local request = read_request(values)
  if hold_back(request) then
    table.insert(held, request)
    table.insert(positions, i - 1)
  end
end

if #held > 0 then
  -- The commit can take these tasks out of their lines again.
  for _, lane in pairs(limits.lanes) do lane.just_joined = nil end
  limits.commit(true)
  remove_entries(queue, held)
end
return {positions, limits.next_timer()}

-- Checks fetched tasks that are new to their limits. It holds back those that have to wait, and gives the others their permits.
-- To *hold back* a task is to move it from the stream to the waiting line of a *lane*, which is one key of a limit.
-- KEYS: those of `queue`.
-- ARGV: those of `queue`; then a MessagePack list with, for each task, the list that `read_request` takes.
-- Returns the positions of the tasks that it has held back, from 0; the µs until the next timer; and the positions of those that
-- have got their permits. It has left all others unchanged.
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

-- Creates a task's record, with its permits or its place in a line. Returns 'admitted' or 'held', or nil if it has done nothing.
-- The caller removes a held task's entry from the stream.
local function check(request)
  local lane_names = declare_lanes(request.lane_list)
  -- A worker may have asked to start it meanwhile. It has then left the stream, or has a record.
  if not is_still_fetched(queue, request) or limits.peek(request.id) then return nil end
  if has_cancellations and is_cancelled(queue, request) then return nil end
  local fields = fields_to_hold(queue, request)
  if not fields then return nil end

  local task = limits.new_task(request.id, request.entry)
  -- The task gets a copy, since the list of names is shared.
  limits.permits.set_lanes(task, {unpack(lane_names)})
  -- This puts it into the line of its first full lane, if there is one.
  if limits.advance(task) then
    limits.check_after(task, limits.now)
    return 'admitted'
  end

  limits.hold_back(task, fields)
  -- It waits at its first lane. The next task probably belongs right behind it, so `find_place` looks there first.
  if task.passed == 0 then limits.lane(task.lanes[1]).just_joined = task end
  return 'held'
end

local held_requests = {}
local positions = {held = {}, admitted = {}}
for i, values in ipairs(sent_requests) do
  if limits.peeks >= MOST_PEEKS then break end
  local request = read_request(values)
  local outcome = check(request)
  if outcome then table.insert(positions[outcome], i - 1) end
  if outcome == 'held' then table.insert(held_requests, request) end
end

if #positions.held + #positions.admitted > 0 then
  -- The commit can take these tasks out of their lines again.
  for _, lane in pairs(limits.lanes) do lane.just_joined = nil end
  limits.commit(true)
end
if #held_requests > 0 then remove_entries(queue, held_requests) end
return {positions.held, limits.next_timer(), positions.admitted}

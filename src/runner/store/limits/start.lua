-- Decides whether a fetched task may start. If it has to wait, this moves it out of the stream.
-- A task needs a *permit* from each of its *lanes* (one key of a limit), and has `passed` those that gave it one. While it
-- waits outside the stream, it is *held back*. To *charge* a start is to count it against the task's rate limits.
-- KEYS: those of `queue`.
-- ARGV: those of `queue`; then those of `request`, with 1 or 0 for each flag. fetched.lua explains those without a comment.
-- Returns the name of an `Admission`, the µs until the next timer, and whether it starts while further tasks wait for its
-- rate (1 or 0).
--#include "../coalesce/key.lua"
--#include "../coalesce/order.lua"
--#include "../coalesce/rules.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../includes/retry_field.lua"
--#include "../settle/end.lua"
--#include "awaited.lua"
--#include "fetched.lua"
--#include "lane_list.lua"
--#include "lane_name.lua"
--#include "opened.lua"
--#include "task_record.lua"

local queue = new_queue(KEYS, ARGV)
local request = {
  entry = ARGV[6], consumer = ARGV[7], deliveries = tonumber(ARGV[8]), id = ARGV[9],
  -- It had run, or was refused, before its first entry.
  has_come_back = ARGV[10] == '1',
  -- An earlier delivery may have started it, and crashed before that was charged.
  may_be_uncharged = ARGV[11] == '1',
  keeps_crashing = ARGV[12] == '1',
  -- A start now counts against its rate limits.
  is_charged = ARGV[13] == '1',
  batch = ARGV[14], lane_list = ARGV[15], kept_values = tonumber(ARGV[16]),
  -- This is its present entry, unless the task is keyless. It then comes from the stored counts, and may be malformed.
  first_entry = string.match(ARGV[17], '^%d+%-%d+$') or ARGV[6],
  -- Where the lane list comes from: 'worker', 'permit', or 'lock' if the task has to wait for its unique lock.
  source = ARGV[18],
  last_fields = slice(ARGV, 19),
}

check_access(queue.stream, 'XACK')
if not is_still_fetched(queue, request) then return {'gone', false, 0} end
if is_cancelled(queue, request) then return {'cancelled', false, 0} end

local limits = limits_of(queue)
local permits = limits.permits

-- Whether the task's record names another copy that will still run: one that is held back, fetched, or later in the stream.
local function has_other_copy(task)
  if is_held_back(task) then return true end
  local other = task.entry
  if other == request.entry then return false end
  if redis.call('XPENDING', queue.stream, queue.group, other, other, 1)[1] then return true end

  -- In a stream that keeps finished entries, finding the other one proves nothing.
  if not queue.deletes then return false end
  -- The range is empty if the other entry comes before this one.
  local has_later_entry = redis.call('XRANGE', queue.stream, '(' .. request.entry, other, 'COUNT', 1)[1]
  return has_later_entry and redis.call('XRANGE', queue.stream, other, other)[1]
end

-- Whether the task has its coalescing key's permit, and a newer task waits for that key.
local function has_newer_rival(task)
  if task.passed == 0 then return false end
  local lane = coalescing_lane(limits, task.id)
  return lane and is_superseded(task, line_of_key(limits, lane))
end

-- Returns the lanes that apply now, in order. This instance's keys replace the stored ones, but limits that it lacks stay.
local function merge_lanes(stored_names, declared_names)
  local by_position = {}
  for _, name in ipairs(stored_names) do
    -- Each kind of limit has a fixed position. A name that joins two lanes (see pairs.lua) stands for the first of them.
    by_position[position_of_lane(name)] = split_pair(name) or name
  end
  for _, name in ipairs(declared_names) do by_position[position_of_lane(name)] = name end

  local names = {}
  for position = 1, LAST_POSITION do
    if by_position[position] then table.insert(names, by_position[position]) end
  end
  return names
end

-- A permit is void if its limit was lowered, or if an earlier start has used it.
local function is_valid_permit(task, lane)
  if is_rate(lane) then return not task.has_started and permits.allowance(lane) >= 1 end
  return lane.admitted <= lane.limit.burst
end

-- Gives the task these lanes. It keeps its permits up to the first that is void, or whose key has changed.
local function update_lanes(task, names)
  local kept = 0
  for i = 1, task.passed do
    if names[i] ~= task.lanes[i] or not is_valid_permit(task, limits.lane(names[i])) then break end
    kept = i
  end
  permits.release(task, kept)
  permits.set_lanes(task, names)
  -- If it had postponed its key, it is due now, or somebody has asked for its retry.
  if kept > 0 then limits.lane(names[1]).postponed_until = nil end
end

-- Lets the task run or holds it back, saves that with `commit`, and returns the script's reply.
-- The reply 'gone' tells the worker not to run the entry.
local function finish(task, has_permits, commit)
  -- The first in a lock's line gets a new entry, whose permit tells each later worker that it may ask for the lock.
  if has_permits and request.source ~= 'lock' then
    if request.is_charged then permits.charge(task) end
    limits.check_after(task, limits.now)
    commit()
    return {'run', limits.next_timer(), has_line_at_a_rate(limits)}
  end

  local fields = fields_to_hold(queue, request)
  -- Whoever reclaims a deleted entry reports it.
  if not fields then return {'gone', false, 0} end
  limits.hold_back(task, fields)
  -- repair.lua need not check a held-back task.
  limits.checks[task.id] = false
  if has_permits then limits.admit(task) end
  commit()
  remove_entries(queue, {request})
  return {'gone', limits.next_timer(), 0}
end

-- The place in the order of a follow-up that was added without knowing that it coalesces. Nil for any other task.
local function order_of_enqueued(id)
  local entry = is_derived_id(id) and redis.call('XRANGE', queue.stream, request.entry, request.entry)[1]
  local enqueued_ms = entry and tonumber(value_of(entry[2], 'enqueued') or '')
  return enqueued_ms and id_after(enqueued_ms * 1000)
end

-- Decides for a coalescing task that is new to its key. It may end older tasks, or be outdated itself.
local function enter_key(task)
  local endings = open_endings(queue)
  -- A requeued task must not count as new just because its entry is.
  if request.has_come_back then task.order = order_of_enqueued(task.id) or fallback_order(task.id) end
  local batch = request.batch ~= '' and request.batch
  local outcome = open_coalescing(queue, endings).enter(task, batch)
  if outcome == 'outdated' then return {'replaced', false, 0} end
  return finish(task, outcome == 'passed', endings.commit)
end

local task = limits.task(request.id)
local is_new = not task
if is_new then task = limits.new_task(request.id, request.entry, request.first_entry) end
if has_other_copy(task) then return {'duplicate', false, 0} end
-- A task that keeps crashing gives way, like a task that has failed.
if request.keeps_crashing and has_newer_rival(task) then return {'replaced', false, 0} end

task.entry = request.entry
if request.may_be_uncharged then permits.charge(task) end
local lane_names = limits.declare_all(request.lane_list, request.source == 'lock' and 'worker' or request.source)
-- A task that waits for its lock gives up all other permits, since the lock's holder may be waiting for them.
if request.source ~= 'lock' then lane_names = merge_lanes(task.lanes, lane_names) end
if #lane_names == 0 then return {'run', false, 0} end
update_lanes(task, lane_names)

if is_new and coalescing_rule(request.lane_list) then return enter_key(task) end
return finish(task, limits.advance(task), function() limits.commit(true) end)

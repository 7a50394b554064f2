-- Decides whether a fetched task may start. If not, it moves the task out of the stream.
-- KEYS: those of `queue`.
-- ARGV: those of `queue`; then the entry's id, consumer and number of deliveries, the task's id, whether it had run or was refused
-- before its first entry (1 or 0), whether it may have started without a charge (1 or 0), whether it keeps crashing (1 or 0),
-- whether a start is charged (1 or 0), its batch (or nothing), its lane list, how many of the entry's values it keeps for life,
-- the id of its first entry, then the fields and values that follow the kept ones. Its first entry is this one, unless it is keyless.
-- Returns the name of an `Admission`, and the µs until the next timer.
-- If the entry's id is empty, only a MessagePack list for `hold_back_all` follows, whose result replaces the `Admission`.
--#include "../coalesce/key.lua"
--#include "../coalesce/order.lua"
--#include "../coalesce/rules.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../settle/end.lua"
--#include "hold_back.lua"
--#include "opened.lua"
--#include "records.lua"

local queue = new_queue(KEYS, ARGV)
local packed_requests = ARGV[6] == '' and ARGV[7]
local entry, consumer, deliveries = ARGV[6], ARGV[7], tonumber(ARGV[8] or 0)
local id, has_come_back, may_be_uncharged, keeps_crashing = ARGV[9], ARGV[10] == '1', ARGV[11] == '1', ARGV[12] == '1'
local is_charged, batch, lane_list, kept_values = ARGV[13] == '1', ARGV[14], ARGV[15], tonumber(ARGV[16] or 0)
-- The first entry comes from the task's stored counts, so it may be malformed. This entry then takes its place.
local first_entry, last_fields = string.match(ARGV[17] or '', '^%d+%-%d+$') or entry, slice(ARGV, 18)

local stream, group, deletes = queue.stream, queue.group, queue.deletes
check_access(stream, 'XACK')
if packed_requests then
  local held = hold_back_all(queue, cmsgpack.unpack(packed_requests))
  return {held, limits_of(queue).next_timer()}
end

local pending = redis.call('XPENDING', stream, group, entry, entry, 1, consumer)[1]
if not pending or pending[4] ~= deliveries then return {'gone', false} end
if is_cancelled(queue, id, batch) then return {'cancelled', false} end

local limits = limits_of(queue)
local rule = not limits.task(id) and coalescing_rule(lane_list)
local task = limits.task(id) or limits.new_task(id, entry, first_entry)
local function is_open(other)
  return redis.call('XPENDING', stream, group, other, other, 1)[1]
    or deletes and redis.call('XRANGE', stream, '(' .. entry, other, 'COUNT', 1)[1] and redis.call('XRANGE', stream, other, other)[1]
end
if task.fields or task.entry ~= entry and is_open(task.entry) then return {'duplicate', false} end

-- A task that keeps crashing gives way to a later one of its key, like a task that has failed.
local crashing_lane = keeps_crashing and task.passed > 0 and coalescing_lane(limits, id)
if crashing_lane and is_superseded(task, line_of_key(limits, crashing_lane)) then return {'replaced', false} end

task.entry = entry
if may_be_uncharged then limits.start(task) end

-- This instance's keys replace the stored ones. Limits that it does not know still apply.
local by_position, names = {}, {}
for _, list in ipairs({task.lanes, limits.declare_all(lane_list, 'worker')}) do
  for _, name in ipairs(list) do by_position[select(2, limit_of_lane(name))] = split_pair(name) or name end
end
for position = 1, 4 do names[#names + 1] = by_position[position] end
if #names == 0 then return {'run', false} end

-- A permit is void if the key has changed, the limit was lowered, or an earlier start has used it.
local function is_valid(i)
  if i > task.passed or names[i] ~= task.lanes[i] then return false end
  local lane = limits.lane(names[i])
  if not is_rate(lane) then return lane.admitted <= lane.limit.burst end
  return not task.has_started and limits.allowance(lane) >= 1
end
local valid = 0
while is_valid(valid + 1) do valid = valid + 1 end
limits.rewind(task, valid)
limits.set_lanes(task, names)
local endings = rule and open_endings(queue)
if rule and has_come_back then task.order = fallback_order(id) end
-- It is due, or somebody has asked for its retry.
if valid > 0 then limits.lane(names[1]).postponed_until = nil end
local may_run
if rule then may_run = open_coalescing(queue, endings).enter(task, batch ~= '' and batch) else may_run = limits.advance(task) end
if may_run == nil then return {'replaced', false} end
local function commit() if rule then endings.commit() else limits.commit(true) end end
if may_run then
  if is_charged then limits.start(task) end
  limits.check_after(task, limits.now)
  commit()
  return {'run', limits.next_timer()}
end

local stored = redis.call('XRANGE', stream, entry, entry)[1]
-- Whoever reclaims a deleted entry reports it.
if not stored then return {'gone', false} end
task.fields = held_fields(stored[2], kept_values, last_fields)
limits.checks[id] = false
commit()
redis.call('XACK', stream, group, entry)
if deletes then redis.call('XDEL', stream, entry) end
redis.pcall('ZREM', queue.index, id .. ' ' .. entry)
return {'gone', limits.next_timer()}

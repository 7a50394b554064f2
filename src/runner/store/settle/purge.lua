-- Ends one step of the tasks in a state.
-- KEYS: those of `queue`; then for delayed tasks their set, for failing ones their set and its index.
-- ARGV: those of `queue`; then state, cursor (empty at first), whether other groups may need the stream's entries (1 or 0).
-- Returns the next cursor (nil at the end), and the number of tasks.
--#include "../includes/queue.lua"
--#include "../includes/sets.lua"
--#include "../includes/streams.lua"
--#include "../limits/opened.lua"
--#include "../limits/walk.lua"
--#include "end.lua"
--#include "places.lua"

local queue = new_queue(KEYS, ARGV)
local set, set_index = KEYS[OWN], KEYS[OWN + 1]
local state, cursor, keeps = ARGV[6], ARGV[7], ARGV[8] == '1'

local endings = open_endings(queue)
local count = 0
local function remove(task)
  endings.add(task)
  count = count + 1
end

-- Each cursor starts with where the tasks ended at the first step, so that new ones do not prolong the purge.
if set then
  cursor = drain_set(set, cursor, END_BUDGET_TASKS, function(member)
    remove(state == 'failing' and failing_task(set, set_index, member) or delayed_task(set, member))
  end)
  endings.commit()
elseif state == 'limited' then
  if not used_limits(queue) then return {false, 0} end
  local left, laps, at = cmsgpack.unpack(cursor)
  if not left then left, laps, at = queue.opened_limits.count_held_back(), 2, '' end
  at = walk_held(queue.opened_limits, at, math.min(left, END_BUDGET_TASKS), function(record)
    remove({id = record.id, record = record})
  end)
  -- A task can move to a lane that the first lap has passed.
  if not at then laps = laps - 1 end
  cursor = left > count and laps > 0 and cmsgpack.pack(left - count, laps, at or '')
  endings.commit()
else
  local to, at = string.match(cursor == '' and newest_id(queue.stream) .. ' ' or cursor, '^(%S+) (.*)$')
  local stream, skip_to = queue_stream(queue.stream, queue.group), nil
  at = walk_queue(stream, state, at, to, END_BUDGET_TASKS, function(entry, fields, pending)
    local id, is_ours = stream.task(entry, fields)
    if is_ours then remove({id = id, fields = fields, entry = entry, is_deleted = not keeps}) else endings.leave_stream(id, entry) end
    if not pending then skip_to = entry end
  end)
  endings.check()
  if keeps and skip_to then
    redis.call('XGROUP', stream.has_group and 'SETID' or 'CREATE', stream.key, stream.group, skip_to)
    stream.delivered = skip_to
  end
  endings.commit()
  pcall(drop_passed_mark, stream, queue.index)
  cursor = at and to .. ' ' .. at
end
return {cursor or false, count}

-- Ends one step of the tasks in a state.
-- KEYS: for delayed tasks their set, for failing ones their set and its index; and the queue's keys.
-- ARGV: state, cursor (empty at first), whether other groups may need the stream's entries (1 or 0).
-- Returns the next cursor (nil at the end), and the number of tasks.
--#include "../includes/end.lua"
--#include "../includes/sets.lua"
--#include "../includes/streams.lua"
--#include "../limits/walk.lua"
--#include "places.lua"

local set, set_index = KEYS[1], KEYS[2]
local state, cursor, keeps = ARGV[1], ARGV[2], ARGV[3] == '1'

local LIMIT, count = 250, 0
local function remove(task)
  end_task(task)
  count = count + 1
end

-- Each cursor starts with where the tasks ended at the first step, so that new ones do not prolong the purge.
if set then
  cursor = drain_set(set, cursor, LIMIT, function(member)
    remove(state == 'failing' and failing_task(set, set_index, member) or delayed_task(set, member))
  end)
  commit_endings()
elseif state == 'limited' then
  if not used_limits() then return {false, 0} end
  local left, laps, at = cmsgpack.unpack(cursor)
  if not left then left, laps, at = opened_limits.count_held_back(), 2, '' end
  at = walk_held(opened_limits, at, math.min(left, LIMIT), function(record) remove({id = record.id, record = record}) end)
  -- A task can move to a lane that the first lap has passed.
  if not at then laps = laps - 1 end
  cursor = left > count and laps > 0 and cmsgpack.pack(left - count, laps, at or '')
  commit_endings()
else
  local to, at = string.match(cursor == '' and newest_id(queue_keys.stream) .. ' ' or cursor, '^(%S+) (.*)$')
  local stream, skip_to = queue_stream(queue_keys.stream, queue_options.group), nil
  at = walk_queue(stream, state, at, to, LIMIT, function(entry, fields, pending)
    local id, is_ours = stream.task(entry, fields)
    if is_ours then remove({id = id, fields = fields, entry = entry, is_deleted = not keeps}) else leave_stream(id, entry) end
    if not pending then skip_to = entry end
  end)
  check_endings()
  if keeps and skip_to then
    redis.call('XGROUP', stream.has_group and 'SETID' or 'CREATE', stream.key, stream.group, skip_to)
    stream.delivered = skip_to
  end
  commit_endings()
  pcall(drop_passed_mark, stream, queue_keys.index)
  cursor = at and to .. ' ' .. at
end
return {cursor or false, count}

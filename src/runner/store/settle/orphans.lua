-- Counts or ends one step of the orphans: the entries that a purge has left with an instance, which has sent no heartbeat since.
-- KEYS: those of `queue`.
-- ARGV: those of `queue`; then 'count' or 'end', the consumer that notes the purge, an orphan's shortest idle time in ms, and
-- the cursor (empty at first).
-- Returns the next cursor (nil at the end), the number of orphans, and the batch of each that has one.
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../includes/streams.lua"
--#include "../workflow/tags.lua"
--#include "end.lua"

local queue = new_queue(KEYS, ARGV)
local ends, purged, shortest_idle, cursor = ARGV[6] == 'end', ARGV[7], tonumber(ARGV[8]), ARGV[9]

local stream, since_purge = queue_stream(queue.stream, queue.group), nil
for _, info in ipairs(stream.has_group and redis.call('XINFO', 'CONSUMERS', stream.key, stream.group) or {}) do
  local consumer = to_map(info)
  if consumer.name == purged then since_purge = consumer.idle end
end
if not since_purge then return {false, 0, {}} end

local endings = open_endings(queue)
local count, batches = 0, {}
cursor = walk_queue(stream, 'running', cursor, '+', END_BUDGET_TASKS, function(entry, fields, pending)
  if pending[3] < math.max(since_purge, shortest_idle) then return end
  count = count + 1

  local id, is_ours = stream.task(entry, fields)
  if not is_ours then return endings.leave_stream(id, entry) end
  batches[#batches + 1] = batch_of(tag_of(fields))
  -- The stream's other groups may not have run it yet.
  if ends then endings.add({id = id, fields = fields, entry = entry, is_deleted = queue.deletes and not stream.is_shared}) end
end)
if ends then endings.commit() end
if ends and not cursor then redis.call('XGROUP', 'DELCONSUMER', stream.key, stream.group, purged) end
return {cursor or false, count, batches}

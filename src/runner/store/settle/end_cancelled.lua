-- Does one step of ending the members of cancelled batches, and the cancelled tasks that an instance has handed back. It
-- needs no command beyond a runner's ACL.
-- KEYS: those of `queue`; then for delayed tasks their set, for failing ones their set and its index.
-- ARGV: those of `queue`; then 'delayed', 'limited', 'failing', 'stream' or 'handed back', and the cursor (empty at first).
-- Or 'report', and the batches that have no member left here.
-- Returns the next cursor (nil at the end), how many tasks it has ended, and the cancelled batches of which it saw members.
--#include "../../../lua/time.lua"
--#include "../includes/cancellations.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../includes/streams.lua"
--#include "../limits/opened.lua"
--#include "../limits/walk.lua"
--#include "../workflow/tags.lua"
--#include "end.lua"
--#include "places.lua"

local queue = new_queue(KEYS, ARGV)
local set, set_index = KEYS[OWN], KEYS[OWN + 1]
local place, cursor = ARGV[6], ARGV[7]
local swept_batches = slice(ARGV, 7)

local endings = open_endings(queue)
local count, is_seen, seen = 0, {}, {}
local function remove(task)
  endings.add(task)
  count = count + 1
end

local function is_member(tag)
  local batch = endings.cancelled_batch(tag)
  if batch and not is_seen[batch] then is_seen[batch], seen[#seen + 1] = true, batch end
  return batch
end

if place == 'report' then
  for _, batch in ipairs(swept_batches) do endings.workflow().report_swept(batch) end
  cursor = nil
elseif set then
  -- By rank and backwards, since due tasks leave at the front.
  local rank, bytes_left = tonumber(cursor) or -1, BUDGET_BYTES
  for _ = 1, END_BUDGET_TASKS do
    local member = redis.call('ZRANGE', set, rank, rank)[1]
    local task = member and (place == 'failing' and failing_task(set, set_index, member) or delayed_task(set, member))
    if task and is_member(task.tag or tag_of(task.fields)) then remove(task) end
    rank, bytes_left = rank - 1, bytes_left - #(member or '')
    cursor = member and digits(rank + count)
    if not member or bytes_left <= 0 then break end
  end
elseif place == 'limited' then
  cursor = used_limits(queue) and walk_held(queue.opened_limits, cursor, END_BUDGET_TASKS, function(record, fields)
    if is_member(tag_of(fields)) then remove({id = record.id, record = record}) end
  end)
else
  local stream = queue_stream(queue.stream, queue.group)
  local function visit(entry, fields, row)
    local id, is_ours = stream.task(entry, fields)
    local tag = tag_of(fields)
    local pending = is_ours and (row and endings.is_cancelled(id, tag) and row or endings.cancelled_batch(tag) and stream.open(entry))
    if not pending then return end
    is_member(tag)
    -- Deleting a waiting entry would take it from the stream's other groups.
    local can_end = stream.state(pending[2]) ~= 'running' and (pending[1] or not stream.is_shared)
    if can_end then remove(entry_task(queue, id, entry, fields, pending)) end
  end
  if place == 'handed back' then
    cursor = walk_queue(stream, place, cursor, '+', END_BUDGET_TASKS, visit)
  else
    local last, has_more = walk_stream('XRANGE', stream.key, cursor == '' and stream.start() or cursor, '+', END_BUDGET_TASKS, visit)
    cursor = has_more and '(' .. last
  end
end
endings.commit()
-- Every pass ends here.
if place == 'handed back' and not cursor then forget_old_cancellations(queue.cancelled) end
return {cursor or false, count, seen}

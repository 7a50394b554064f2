-- Applies messages from a queue's outbox, except those that it has applied before.
-- KEYS: the queue's keys.
-- ARGV: that queue; the channel for cancellations; for a single unique task, the key of the lock that it has taken, or
-- 'duplicate'; the batches that are cancelled in that queue; the messages.
-- Returns whether any was new.
--#include "../coalesce/rules.lua"
--#include "../locks/rules.lua"
--#include "records.lua"
--#include "enqueue.lua"
--#include "batches.lua"
--#include "effects.lua"
--#include "../includes/end.lua"

local source, channel, lock, cancelled_at_source = unpack(ARGV, 1, 4)

check_endings()
workflow.check()
for i = 5, #ARGV do coalescing.check(ARGV[i]) end
local received = 'received:' .. source
local before, last = tonumber(records.get(received)) or 0, nil
for i = 5, #ARGV do
  local head, body, extra = cmsgpack.unpack(ARGV[i])
  local number, kind, target = unpack(head)
  if tonumber(number) > before then
    last = number
    if kind == 'count' then
      batches.count(target, body, extra and source)
    elseif kind == 'mark' then
      batches.mark_cancelled(body, channel)
    elseif kind == 'unmark' then
      if extra then end_task(extra) else redis.call('ZREM', batches.marks, body) end
    else
      if lock ~= '' and lock ~= 'duplicate' then body[2] = with_lock(body[2], lock) end
      local tag = workflow.tag_of(body)
      -- This queue may have been unknown when the batch was cancelled.
      local batch = cancelled_at_source ~= '' and workflow.batch_of(tag)
      if lock == 'duplicate' or cancelled_batch(tag) or batch and string.find(cancelled_at_source, batch, 1, true) then
        -- Only a delayed one has an id. The lock of a duplicate has another value, and so stays.
        end_task({id = string.match(value_of(body, 'retry') or '', '^%S+'), fields = body})
      else
        enqueue(body)
      end
    end
  end
end
commit_endings()
-- Also after a mere repeat, so that it lasts for as long as the source keeps trying.
records.put(received, 7 * records.DAY, last)
records.commit()
return last and 1 or 0

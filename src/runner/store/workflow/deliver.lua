-- Applies messages from a queue's outbox, except those that it has applied before.
-- KEYS: those of `queue`; then with 'take', both keys of each unique task's lock.
-- ARGV: those of `queue`; then that queue; the channel for cancellations; 'take' if the script has to take the locks, or for a
-- single unique task the key of the lock that it has taken, or 'duplicate'; the batches that are cancelled in that queue; the
-- messages. With 'take', all of them are tasks.
-- Returns whether any was new; with 'take', the names of the locks whose tasks were dropped as duplicates.
--#include "../coalesce/rules.lua"
--#include "../includes/append.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../limits/records.lua"
--#include "../locks/rules.lua"
--#include "../settle/end.lua"
--#include "enqueue.lua"
--#include "records.lua"
--#include "tags.lua"

local queue = new_queue(KEYS, ARGV)
local source, channel, locking, cancelled_at_source = unpack(ARGV, 6, 9)
local messages, lock_keys = slice(ARGV, 10), slice(KEYS, OWN)

local endings = open_endings(queue, lock_keys)
local workflow = endings.workflow()
local records, batches = workflow.records, workflow.batches
endings.check()
workflow.check()
local coalescing
for _, message in ipairs(messages) do coalescing = coalescing or may_coalesce(message) and open_coalescing(queue, endings, true) end
local received = 'received:' .. source
local before, last = tonumber(records.get(received)) or 0, nil

local function is_cancelled(fields)
  local tag = tag_of(fields)
  -- This queue may have been unknown when the batch was cancelled.
  local batch = cancelled_at_source ~= '' and batch_of(tag)
  return endings.cancelled_batch(tag) or batch and string.find(cancelled_at_source, batch, 1, true)
end

-- Returns the key of each lock, or 'duplicate', by the position of its message. It is safe to repeat, and so comes first.
local function take_locks()
  local taken, at = {}, 1
  for i, message in ipairs(messages) do
    local head, body = cmsgpack.unpack(message)
    local _, value, lasts = unpack(head[4])
    if value and tonumber(head[1]) > before and not is_cancelled(body) then
      local lock, is_own = choose_lock(lock_keys[at], lock_keys[at + 1], value)
      taken[i] = lock and redis.call('SET', lock, value, is_own and 'XX' or 'NX', 'PX', lasts) and lock or 'duplicate'
    end
    if value then at = at + 2 end
  end
  return taken
end

local locks = locking == 'take' and take_locks() or {locking}
local duplicates = {}
for i, message in ipairs(messages) do
  local head, body, extra = cmsgpack.unpack(message)
  local number, kind, target = tonumber(head[1]), head[2], head[3]
  if number > before then
    last = head[1]
    if kind == 'count' then
      batches.count(target, body, extra and source, source, number)
    elseif kind == 'mark' then
      batches.mark_cancelled(body, channel)
    elseif kind == 'unmark' then
      if extra then endings.add(extra) else batches.unmark(body) end
    else
      local lock = locks[i] or ''
      if lock ~= '' and lock ~= 'duplicate' then body[2] = with_lock(body[2], lock) end
      if lock == 'duplicate' then duplicates[#duplicates + 1] = head[4][1] end
      if lock == 'duplicate' or is_cancelled(body) then
        -- Only a delayed one has an id. The lock of a duplicate has another value, and so stays.
        endings.add({id = string.match(value_of(body, 'retry') or '', '^%S+'), fields = body})
      else
        -- A message's number is the time at which it was sent, and a coalescing task's id has to tell that.
        local is_dated = coalescing_rule(body[#body]) and number < records.micros
        enqueue(queue, body, coalescing, is_dated and string.format('%s%d', id_at(number, queue.seed)))
      end
    end
  end
end
endings.commit()
-- Also after a mere repeat, so that it lasts for as long as the source keeps trying.
records.put(received, 7 * DAY, last)
records.commit()
if locking == 'take' then return duplicates end
return last and 1 or 0

-- Ends the tasks that their consumers still have.
-- KEYS: those of `queue`; then the keys with dead letters, and the lock of each unique task unless this is a cluster.
-- ARGV: those of `queue`; then a MessagePack list with these values for each entry: its id, its consumer (false if the same
-- as before), its number of deliveries, its task's id, the only lane of its permit (or false), whether its start has to be
-- charged (1 or 0), its effects (false for a mere success), and its `message` and `run` for `endings.add` (or false). The
-- effects are its outcome, workflow tag, result or error, and any follow-ups.
-- Then whether a full server has to refuse them (1 or 0), one text with `<entry> <letter> ` for each task that has a dead
-- letter, and the name and the value of each lock.
-- Returns whether the queue needs upkeep, and after a charge the µs until the limits' next timer.
--#include "../coalesce/dead_keys.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../limits/hand_over.lua"
--#include "../limits/opened.lua"
--#include "../workflow/follow_ups.lua"
--#include "end.lua"

local queue = new_queue(KEYS, ARGV)
local dead_keys, lock_keys = open_dead_keys(KEYS[OWN]), slice(KEYS, OWN + 1)
local values, needs_memory, letters, locks = cmsgpack.unpack(ARGV[6]), ARGV[7] == '1', ARGV[8], slice(ARGV, 9)

local SUCCESS = {'succeeded'}
local endings, follow_ups = open_endings(queue, lock_keys, dead_keys), nil
for entry, letter in string.gmatch(letters, '(%S+) (%S+)') do dead_keys.letters[entry] = letter end
if needs_memory then check_memory(queue.cancelled) end
local pending, consumer, has_charged, has_cancelled = {}, nil, false, endings.has_cancelled()
-- One table for all, which is faster.
local task = {is_deleted = queue.deletes}
for i = 1, #values, VALUES_PER_TASK do
  local entry, next_consumer, deliveries, task_id, lane, is_uncharged, effects =
    values[i], values[i + 1], values[i + 2], values[i + 3], values[i + 4], values[i + 5] == 1, values[i + 6]
  consumer = next_consumer or consumer
  if is_uncharged and used_limits(queue) then
    queue.opened_limits.charge(task_id, entry)
    has_charged, lane = true, false
  end
  if not pending[entry] then
    -- Entries that end together are usually neighbours, so one call finds most of them.
    local rows = redis.call('XPENDING', queue.stream, queue.group, entry, '+', i == 1 and math.floor(#values / VALUES_PER_TASK) or 8, consumer)
    for j = 1, #rows do pending[rows[j][1]] = rows[j] end
  end
  local row = pending[entry]
  -- Otherwise an earlier call has done this and its reply was lost, or the entry was taken over.
  if row and row[2] == consumer and row[4] == deliveries then
    task.id, task.entry, task.lane = task_id, entry, lane
    effects = effects or SUCCESS
    task.outcome, task.tag, task.detail = effects[1], effects[2], effects[3]
    local kept = values[i + 7]
    task.message, task.run = kept and kept[1], kept and kept[2]
    if has_cancelled and endings.is_cancelled(task_id, task.tag) then task.outcome = 'cancelled' end
    endings.add(task)
    if effects[4] and task.outcome == 'succeeded' then
      follow_ups = follow_ups or open_follow_ups(queue, endings)
      follow_ups.add_all(effects[4], task.tag)
    end
    row[2] = false
  end
end
-- Whoever has the entry now, since it may have been deleted.
for i = 1, #locks, 2 do endings.release_lock(locks[i], locks[i + 1]) end
local needs_upkeep = endings.commit(follow_ups, hand_over, has_charged)
return {needs_upkeep, has_charged and queue.opened_limits.next_timer()}

-- Ends the tasks that their consumers still hold: writes what follows from each, and then acknowledges them.
-- KEYS: stream, cancelled tasks, the stream's index, and the queue's keys.
-- ARGV: group, whether to delete the entries (1 or 0), and a MessagePack list with these values for each entry: its id, its
-- consumer (false if the same as before), its number of deliveries, its task's id, the only lane of its permit (or false),
-- and its effects. Those are its outcome, workflow tag, result or error and any follow-ups, or false for a mere success.
-- Returns whether any record has changed.
--#include "../workflow/records.lua"
--#include "../workflow/effects.lua"
--#include "../includes/ended.lua"

local stream, cancelled, index = unpack(KEYS, 1, 3)
local group, deletes, packed = ARGV[1], ARGV[2] == '1', ARGV[3]

local values, STEP = cmsgpack.unpack(packed), 6
-- Redis rolls nothing back, so a missing permission has to fail here. And after a script's first write, a server that is
-- out of memory lets it finish.
redis.call('XACK', stream, group, '0-0')
local has_cancelled, has_index = redis.call('EXISTS', cancelled) == 1, redis.call('EXISTS', index) == 1

local pending, ended, unindexed, uncancelled, consumer = {}, {}, {}, {}, nil
for i = 1, #values, STEP do
  local id, next_consumer, deliveries, task_id, lane, effects =
    values[i], values[i + 1], values[i + 2], values[i + 3], values[i + 4], values[i + 5]
  local outcome, tag, detail, follow_ups = 'succeeded', nil, nil, nil
  if effects then outcome, tag, detail, follow_ups = unpack(effects) end
  consumer = next_consumer or consumer
  if not pending[id] then
    -- Entries that end together are usually neighbours, so one call finds most of them.
    local count = i == 1 and #values / STEP or 8
    local rows = redis.call('XPENDING', stream, group, id, '+', count, consumer)
    for j = 1, #rows do pending[rows[j][1]] = rows[j] end
  end
  local row = pending[id]
  -- Otherwise an earlier call has done this and its reply was lost, or the entry was taken over.
  if row and row[2] == consumer and row[4] == deliveries then
    ended[#ended + 1], row[2] = id, false
    if has_index and task_id ~= id then unindexed[#unindexed + 1] = task_id .. ' ' .. id end
    if has_cancelled and redis.call('ZSCORE', cancelled, task_id) then
      outcome, uncancelled[#uncancelled + 1] = 'cancelled', task_id
    end
    task_ended(task_id, outcome, tag, detail, lane, id)
    if follow_ups and outcome == 'succeeded' then workflow.follow(tag, follow_ups) end
  end
end
if #ended == 0 then return end
if deletes then redis.call('XDEL', stream, '0-0') end
finish_ended()
redis.call('XACK', stream, group, unpack(ended))
if deletes then redis.call('XDEL', stream, unpack(ended)) end
if #uncancelled > 0 then redis.pcall('ZREM', cancelled, unpack(uncancelled)) end
if #unindexed > 0 then redis.pcall('ZREM', index, unpack(unindexed)) end
return records.has_changed

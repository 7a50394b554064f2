-- Ends the tasks that their consumers still hold: writes what follows from each, and then acknowledges them.
-- KEYS: stream, cancelled tasks, the stream's index, and those of ended.lua.
-- ARGV: group, whether to delete the entries (1 or 0), and a MessagePack list with these values for each entry: its id,
-- consumer and number of deliveries, its task's id, outcome, workflow tag, result or error, and follow-ups (0 for none).
-- Returns whether any record has changed.
local stream, cancelled, group, deletes = KEYS[1], KEYS[2], ARGV[1], ARGV[2] == '1'
local values, STEP = cmsgpack.unpack(ARGV[3]), 8
-- Redis rolls nothing back, so a missing permission has to fail here. And after a script's first write, a server that is
-- out of memory lets it finish.
redis.call('XACK', stream, group, '0-0')
local has_cancelled, has_index = redis.call('EXISTS', cancelled) == 1, redis.call('EXISTS', KEYS[3]) == 1

local pending, ended, unindexed, uncancelled = {}, {}, {}, {}
for i = 1, #values, STEP do
  local id, consumer, deliveries, task_id, outcome, tag, detail, follow_ups = unpack(values, i, i + STEP - 1)
  if not pending[id] then
    -- Entries that end together are usually neighbours, so one call finds most of them.
    local count = i == 1 and #values / STEP or 8
    for _, row in ipairs(redis.call('XPENDING', stream, group, id, '+', count, consumer)) do pending[row[1]] = row end
  end
  local row = pending[id]
  -- Otherwise an earlier call has done this and its reply was lost, or the entry was taken over.
  if row and row[2] == consumer and row[4] == deliveries then
    ended[#ended + 1], row[2] = id, false
    if has_index and task_id ~= id then unindexed[#unindexed + 1] = task_id .. ' ' .. id end
    if has_cancelled and redis.call('ZSCORE', cancelled, task_id) then
      outcome, uncancelled[#uncancelled + 1] = 'cancelled', task_id
    end
    task_ended(task_id, outcome, tag, detail)
    if follow_ups ~= 0 and outcome == 'succeeded' then workflow.follow(tag, follow_ups) end
  end
end
if #ended == 0 then return end
if deletes then redis.call('XDEL', stream, '0-0') end
finish_ended()
redis.call('XACK', stream, group, unpack(ended))
if deletes then redis.call('XDEL', stream, unpack(ended)) end
if #uncancelled > 0 then redis.pcall('ZREM', cancelled, unpack(uncancelled)) end
if #unindexed > 0 then redis.pcall('ZREM', KEYS[3], unpack(unindexed)) end
return records.has_changed

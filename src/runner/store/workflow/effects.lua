--#include "../includes/queue_keys.lua"
--#include "../limits/opened.lua"
--#include "records.lua"
--#include "outbox.lua"
--#include "enqueue.lua"
--#include "batches.lua"

-- What follows from the tasks that end in this script. Nothing is written before `workflow.commit`.
local workflow = {tags = {}, counts = {}, results = {}, follow_ups = {}, runs = {}}

-- Redis rolls nothing back, so a missing permission or a key of another type has to fail here. And after a script's
-- first write, a server that is out of memory lets it finish.
function workflow.check()
  if workflow.is_checked then return end
  redis.call('HDEL', records.hash, '')
  redis.call('ZREM', records.expiries, '')
  redis.call('ZADD', outbox.key, 'XX', 0, '')
  redis.call('HGET', records.hash, '')
  redis.call('ZSCORE', records.expiries, '')
  redis.call('ZRANGE', records.expiries, 1, 0)
  local lasts = redis.call('PTTL', records.hash)
  if lasts ~= -1 then redis.call('PEXPIRE', records.hash, math.max(lasts, 1)) end
  redis.call('XDEL', queue_keys.stream, '0-0')
  check_limits()
  redis.call('HSET', records.hash, '', '')
  redis.call('HDEL', records.hash, '')
  records.now()
  if redis.acl_check_cmd and not redis.acl_check_cmd('XADD', queue_keys.stream, '*', '', '') then
    -- XADD has no harmless form. This one fails with the server's own error about the permission.
    redis.call('XADD', queue_keys.stream, '0-0', '', '')
  end
  workflow.is_checked = true
end

-- The tag among an entry's fields, and the position of its value. model/workflow.rs has the format.
function workflow.tag_of(fields)
  for i = 1, #fields, 2 do
    if fields[i] == 'headers' then return string.match(fields[i + 1], '^{"":"([^"]*)"') or '', i + 1 end
  end
  return ''
end

-- A dead letter has been counted, and must not count again if it is requeued.
function workflow.leave_batch(fields)
  local tag, at = workflow.tag_of(fields)
  if tag ~= '' then fields[at] = string.gsub(fields[at], '^({"":"%d+) [^"]*', '%1') end
end

-- For how many ms to keep a result, and the counts of the batch. Tasks that end together mostly have the same tag.
function workflow.parse(tag)
  if not workflow.tags[tag] then
    workflow.check()
    local lasts, id = string.match(tag, '^(%d+) ?([%w-]*)$')
    if id and id ~= '' then workflow.counts[id] = workflow.counts[id] or {} end
    workflow.tags[tag] = {math.min(tonumber(lasts or 0), 365 * records.DAY), workflow.counts[id]}
  end
  return unpack(workflow.tags[tag], 1, 2)
end

-- Like `task_ended`. A task that was never enqueued has no id.
function workflow.ended(task_id, outcome, tag, detail)
  if workflow.has_records == nil then workflow.has_records = redis.pcall('EXISTS', records.hash) == 1 end
  if workflow.has_records and task_id then workflow.runs[#workflow.runs + 1] = 'run:' .. task_id end
  if tag and type(tag) == 'table' then tag = workflow.tag_of(tag) end
  if not tag or tag == '' then return end
  local lasts, counts = workflow.parse(tag)
  if counts then counts[outcome] = (counts[outcome] or 0) + 1 end
  if lasts > 0 and task_id then
    table.insert(workflow.results, {'result:' .. task_id, lasts, outcome .. ' ' .. (detail or '')})
  end
end

-- Each follow-up has what `enqueue` takes, and if it has to go through the outbox, also its queue and its lock.
function workflow.follow(tag, follow_ups)
  local _, counts = workflow.parse(tag)
  if counts then counts.added = (counts.added or 0) + #follow_ups end
  for _, task in ipairs(follow_ups) do
    table.insert(workflow.follow_ups, {packed = task[1], queue = task[2], lock = task[3], tag = tag})
  end
end

function workflow.commit()
  for _, task in ipairs(workflow.follow_ups) do
    if not task.queue then enqueue(task.packed) end
  end
  -- The counts go first, or a batch could learn that a follow-up has ended before it knows that it exists.
  for id, counts in pairs(workflow.counts) do
    if not batches.count(id, counts) then outbox.add('count', id, counts, id) end
  end
  for _, task in ipairs(workflow.follow_ups) do
    if task.queue then outbox.add('task', task.queue, task.packed, string.match(task.tag, ' (.*)'), task.lock) end
  end
  for _, result in ipairs(workflow.results) do
    records.put(unpack(result))
    records.announce(result[1])
  end
  -- A checkpoint that cannot be deleted expires.
  if #workflow.runs > 0 then pcall(records.delete, unpack(workflow.runs)) end
  outbox.commit()
  records.commit()
end

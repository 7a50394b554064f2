--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../limits/opened.lua"
--#include "batches.lua"
--#include "enqueue.lua"
--#include "outbox.lua"
--#include "records.lua"
--#include "tags.lua"

-- What follows from the tasks that end in this script. Nothing is written before `workflow.commit`.
local function open_workflow(queue)
  local records = open_records(queue.records, queue.expiries)
  local outbox = open_outbox(queue, records)
  local batches = open_batches(queue, records, outbox)
  local workflow = {records = records, outbox = outbox, batches = batches, tags = {}, counts = {}, results = {}, expiries = {},
    runs = {}, swept = {}, elsewhere = {}}

  -- Fails now if `workflow.commit` would.
  function workflow.check()
    if workflow.is_checked then return end
    check_access(queue.records, 'HDEL', 'HGET', 'HSET')
    check_access(queue.expiries, 'ZREM', 'ZSCORE', 'ZRANGE')
    check_access(queue.outbox, 'ZADD')
    check_access(queue.stream, 'XDEL')
    local lasts = redis.call('PTTL', queue.records)
    if lasts ~= -1 then redis.call('PEXPIRE', queue.records, math.max(lasts, 1)) end
    records.now()
    -- A follow-up can have limits.
    local has_limits = queue.opened_limits
      or redis.call('EXISTS', queue.limits, queue.lanes, queue.tasks, queue.held, queue.timers, queue.checks) > 0 and limits_of(queue)
    if has_limits then check_limits(queue) else check_append(queue.ended_locks) end
    workflow.is_checked = true
  end

  function workflow.counts_of(batch)
    workflow.is_used, workflow.counts[batch] = true, workflow.counts[batch] or {}
    return workflow.counts[batch]
  end

  -- For how many ms to keep a result, and the counts of the batch. Tasks that end together mostly have the same tag.
  function workflow.parse(tag)
    if not workflow.tags[tag] then
      local batch = batch_of(tag)
      workflow.tags[tag] = {tonumber(string.match(tag, '^%d+') or 0), batch and workflow.counts_of(batch)}
    end
    return unpack(workflow.tags[tag], 1, 2)
  end

  -- The workflows' part of `endings.add`.
  function workflow.ended(task, has_records)
    local id, outcome, tag = task.id, task.outcome or 'cancelled', task.tag or ''
    if has_records and id then push_pair(workflow.runs, 'run:' .. id, 'crashes:' .. id) end
    if tag == '' and not task.name then return end
    local lasts, counts = workflow.parse(tag)
    if counts then counts[outcome] = (counts[outcome] or 0) + 1 end
    if task.queue then
      -- Its waiter looks there.
      workflow.is_used = true
      local ended = {id = id, tag = digits(lasts), name = task.name, outcome = outcome, detail = task.detail}
      return table.insert(workflow.elsewhere, {'unmark', task.queue, id, '', {}, ended})
    end
    if lasts == 0 and task.name and queue.results ~= '' then
      workflow.kept_for = workflow.kept_for or cjson.decode(queue.results)
      lasts = workflow.kept_for[task.name] or 0
    end
    if lasts > 0 and id then
      workflow.is_used = true
      local name = 'result:' .. id
      push_pair(workflow.results, name, outcome .. ' ' .. (task.detail or ''))
      push_pair(workflow.expiries, math.min(lasts, 365 * DAY), name)
    end
  end

  -- Tells a cancelled batch that this queue has none of its members left.
  function workflow.report_swept(batch)
    workflow.counts_of(batch)
    workflow.swept[batch] = true
  end

  function workflow.commit(follow_ups)
    -- Follow-ups are stored before they are counted, or a failure would leave a batch waiting for tasks that do not exist.
    if follow_ups then follow_ups.enqueue() end
    local reserved = follow_ups and follow_ups.send()
    if next(workflow.counts) then save_enqueued(queue) end
    for id, counts in pairs(workflow.counts) do
      local is_swept = workflow.swept[id]
      if not batches.count(id, counts, is_swept and '') then outbox.add('count', id, counts, id, nil, is_swept, reserved and reserved[id]) end
    end
    batches.commit()
    for _, message in ipairs(workflow.elsewhere) do outbox.add(unpack(message)) end
    if workflow.results[1] then records.put_all(workflow.expiries, workflow.results) end
    for i = 1, #workflow.results, 2 do records.announce(workflow.results[i]) end
    outbox.commit()
    in_parts(workflow.runs, records.delete)
    records.commit()
  end
  return workflow
end

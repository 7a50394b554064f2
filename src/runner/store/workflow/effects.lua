--#include "../coalesce/rules.lua"
--#include "../includes/queue_keys.lua"
--#include "../limits/opened.lua"
--#include "records.lua"
--#include "outbox.lua"
--#include "enqueue.lua"
--#include "batches.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../delayed/add.lua"

-- What follows from the tasks that end in this script. Nothing is written before `workflow.commit`.
local workflow = {tags = {}, counts = {}, results = {}, expiries = {}, follow_ups = {}, runs = {}, swept = {}, elsewhere = {}}

-- Fails now if `workflow.commit` would.
function workflow.check()
  if workflow.is_checked then return end
  check_access(records.hash, 'HDEL', 'HGET', 'HSET')
  check_access(records.expiries, 'ZREM', 'ZSCORE', 'ZRANGE')
  check_access(outbox.key, 'ZADD')
  if workflow.follow_ups[1] then check_access(queue_keys.workflow_delayed, 'ZADD') end
  check_access(queue_keys.stream, 'XDEL')
  local lasts = redis.call('PTTL', records.hash)
  if lasts ~= -1 then redis.call('PEXPIRE', records.hash, math.max(lasts, 1)) end
  records.now()
  -- A follow-up can have limits.
  local keys = limit_keys
  if not opened_limits and redis.call('EXISTS', keys.limits, keys.lanes, keys.tasks, keys.held, keys.timers, keys.checks) > 0 then
    opened_limits = open_limits(queue_keys.stream)
  end
  if opened_limits then check_limits() else check_append(queue_keys.ended_locks) end
  workflow.is_checked = true
end

-- The tag among an entry's fields, and the position of its value. model/workflow.rs has the format.
function workflow.tag_of(fields)
  local headers, at = value_of(fields, 'headers')
  return headers and string.match(headers, '^{"":"([^"]*)"') or '', at
end

function workflow.batch_of(tag) return string.match(tag, '^%d+ ([%w-]+)$') end

-- A dead letter has been counted, and must not count again if it is requeued.
function workflow.leave_batch(fields)
  local tag, at = workflow.tag_of(fields)
  if tag ~= '' then fields[at] = string.gsub(fields[at], '^({"":"%d+) [^"]*', '%1') end
end

function workflow.counts_of(batch)
  workflow.is_used, workflow.counts[batch] = true, workflow.counts[batch] or {}
  return workflow.counts[batch]
end

-- For how many ms to keep a result, and the counts of the batch. Tasks that end together mostly have the same tag.
function workflow.parse(tag)
  if not workflow.tags[tag] then
    local batch = workflow.batch_of(tag)
    workflow.tags[tag] = {tonumber(string.match(tag, '^%d+') or 0), batch and workflow.counts_of(batch)}
  end
  return unpack(workflow.tags[tag], 1, 2)
end

-- The workflows' part of `end_task`.
function workflow.ended(task)
  local id, outcome, tag = task.id, task.outcome or 'cancelled', task.tag or ''
  if workflow.has_records == nil then workflow.has_records = redis.call('EXISTS', records.hash) == 1 end
  if workflow.has_records and id then workflow.runs[#workflow.runs + 1] = 'run:' .. id end
  if tag == '' and not (task.name or task.follow_ups) then return end
  local lasts, counts = workflow.parse(tag)
  if counts then counts[outcome] = (counts[outcome] or 0) + 1 end
  if task.queue then
    -- Its waiter looks there.
    workflow.is_used = true
    local ended = {id = id, tag = digits(lasts), name = task.name, outcome = outcome, detail = task.detail}
    return table.insert(workflow.elsewhere, {'unmark', task.queue, id, '', {}, ended})
  end
  if lasts == 0 and task.name and queue_options.results ~= '' then
    workflow.kept_for = workflow.kept_for or cjson.decode(queue_options.results)
    lasts = workflow.kept_for[task.name] or 0
  end
  if lasts > 0 and id then
    workflow.is_used = true
    local name = 'result:' .. id
    push_pair(workflow.results, name, outcome .. ' ' .. (task.detail or ''))
    push_pair(workflow.expiries, math.min(lasts, 365 * records.DAY), name)
  end
  if outcome ~= 'succeeded' or not task.follow_ups then return end
  if counts then counts.added = (counts.added or 0) + task.follow_ups[1] end
  for i = 2, #task.follow_ups do workflow.follow(task.follow_ups[i], tag) end
end

-- Adds a list of follow-ups, which may still be packed. Each has what `enqueue` takes, and if it has to go through the outbox,
-- also its queue and its lock. A delayed one has its delay in µs, and what `add_delayed` takes.
function workflow.follow(part, tag)
  if type(part) == 'string' then coalescing.check(part) end
  for _, follow_up in ipairs(type(part) == 'table' and part or {}) do
    local task = follow_up[1]
    if type(task) == 'table' and not follow_up[2] then coalescing.check(task[#task]) end
  end
  workflow.is_used = true
  push_pair(workflow.follow_ups, part, tag)
end

-- Only one packed part is in memory at a time. Redis 6.2 hashes just a sample of a long string, and so compares each new one
-- with all similar ones that it has.
function workflow.each_follow_up(visit)
  for i = 1, #workflow.follow_ups, 2 do
    local part, tag = workflow.follow_ups[i], workflow.follow_ups[i + 1]
    local is_packed = type(part) == 'string'
    for _, follow_up in ipairs(is_packed and cmsgpack.unpack(part) or part) do visit(follow_up, tag) end
    if is_packed and opened_limits then
      opened_limits.commit()
      opened_limits = open_limits(queue_keys.stream)
    end
    if is_packed then collectgarbage() end
  end
end

-- Tells a cancelled batch that this queue has none of its members left.
function workflow.report_swept(batch)
  workflow.counts_of(batch)
  workflow.swept[batch] = true
end

function workflow.commit()
  local delayed, uses_outbox = 0, false
  workflow.each_follow_up(function(follow_up)
    if type(follow_up[1]) == 'string' then
      -- Each a µs later than the one before, so that those with the same delay keep their order.
      delayed = delayed + 1
      add_delayed(queue_keys.workflow_delayed, records.micros + follow_up[1] + delayed, follow_up[2], follow_up[3])
    elseif follow_up[2] then
      uses_outbox = true
    else
      enqueue(follow_up[1])
    end
  end)
  if delayed > 0 then redis.pcall('PUBLISH', 'taskrunner:' .. queue_options.group .. ':workflow-delayed:wake', '') end
  -- The counts go first, or a batch could learn that a follow-up has ended before it knows that it exists.
  for id, counts in pairs(workflow.counts) do
    local is_swept = workflow.swept[id]
    if not batches.count(id, counts, is_swept and '') then outbox.add('count', id, counts, id, nil, is_swept) end
  end
  if uses_outbox then
    workflow.each_follow_up(function(follow_up, tag)
      local task, queue, lock = unpack(follow_up)
      if queue and type(task) == 'table' then outbox.add('task', queue, task, workflow.batch_of(tag), lock) end
    end)
  end
  for _, message in ipairs(workflow.elsewhere) do outbox.add(unpack(message)) end
  if workflow.results[1] then records.put_all(workflow.expiries, workflow.results) end
  for i = 1, #workflow.results, 2 do records.announce(workflow.results[i]) end
  in_parts(workflow.runs, records.delete)
  outbox.commit()
  records.commit()
end

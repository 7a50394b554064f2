-- The effects of a task's end on results and batches. A *batch* counts how its tasks end, and is stored in one queue. Other
-- queues send it their counts through their *outbox*. A *follow-up* is a task that another one dispatches when it succeeds. A
-- task's *tag* is `<ms to keep its result> <batch id>`, where the batch is optional. *Records* are named values that expire.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../limits/opened.lua"
--#include "batches.lua"
--#include "enqueue.lua"
--#include "outbox.lua"
--#include "records.lua"
--#include "tags.lua"

-- Collects what follows from the tasks that end in this script: their results, and their batches' counts.
-- Nothing is written before `workflow.commit`.
local function open_workflow(queue)
  local records = open_records(queue.records, queue.expiries)
  local outbox = open_outbox(queue, records)
  local batches = open_batches(queue, records, outbox)
  local workflow = {
    records = records,
    outbox = outbox,
    batches = batches,
    -- What to add to the counts of each batch, by its id.
    counts = {},
    -- The names of the records about the ended tasks' runs, which are to be deleted.
    runs = {},
    -- Whether there is anything to write, apart from those deletions.
    is_used = false,
  }

  local is_checked = false
  local parsed_tags = {}
  local swept_batches = {}
  -- The delayed follow-ups of other queues that have ended here.
  local ended_elsewhere = {}
  -- The results to store, as the two lists that `records.put_all` takes.
  local result_lifetimes = {}
  local results = {}
  -- `queue.results`, once it is decoded: for how many ms to keep a result, by the task's name.
  local lifetimes_by_name

  -- Fails now, before any write, if enqueuing a follow-up would. It can have limits, so their keys are checked if any exists.
  local function check_enqueue()
    local has_limits = queue.opened_limits
      or redis.call('EXISTS', queue.limits, queue.lanes, queue.tasks, queue.held, queue.timers, queue.checks) > 0
    if has_limits then
      -- This sets `queue.opened_limits`, which `check_limits` needs.
      limits_of(queue)
      check_limits(queue)
    else
      -- This tests the permission for XADD. It uses a key that is not a stream, so that nothing is added.
      check_append(queue.ended_locks)
    end
  end

  -- Fails now if `workflow.commit` would, by trying its commands in ways that change nothing.
  function workflow.check()
    if is_checked then return end
    check_access(queue.records, 'HDEL', 'HGET', 'HSET')
    check_access(queue.expiries, 'ZREM', 'ZSCORE', 'ZRANGE')
    check_access(queue.outbox, 'ZADD')
    check_access(queue.stream, 'XDEL')

    -- PEXPIRE is tried with the expiry that the key already has.
    local lasts = redis.call('PTTL', queue.records)
    local never_expires = lasts == -1
    if not never_expires then redis.call('PEXPIRE', queue.records, math.max(lasts, 1)) end

    -- This tries TIME, and sets `records.micros`.
    records.now()
    check_enqueue()
    is_checked = true
  end

  -- Returns the counts that the commit will add to a batch, for the caller to increase.
  local function counts_of(batch)
    workflow.is_used = true
    workflow.counts[batch] = workflow.counts[batch] or {}
    return workflow.counts[batch]
  end

  -- Returns for how many ms a tag says to keep the result, or 0. If the tag names a batch, it also returns the counts that the
  -- commit will add to that batch, for the caller to increase.
  function workflow.parse(tag)
    -- Tasks that end together mostly have the same tag.
    local parsed = parsed_tags[tag]
    if not parsed then
      local lasts = tonumber(string.match(tag, '^%d+') or 0)
      local batch = batch_of(tag)
      parsed = {lasts = lasts, counts = batch and counts_of(batch)}
      parsed_tags[tag] = parsed
    end
    return parsed.lasts, parsed.counts
  end

  -- Notes a task's result, to keep for `lasts` ms. If that is 0, the queue's options for the task's name decide.
  -- The result is the outcome and `task.detail`, the task's value or error. It is kept for at most a year.
  local function note_result(task, outcome, lasts)
    if lasts == 0 and task.name and queue.results ~= '' then
      lifetimes_by_name = lifetimes_by_name or cjson.decode(queue.results)
      lasts = lifetimes_by_name[task.name] or 0
    end
    if lasts <= 0 or not task.id then return end

    local name = 'result:' .. task.id
    push_pair(results, name, outcome .. ' ' .. (task.detail or ''))
    push_pair(result_lifetimes, math.min(lasts, 365 * DAY), name)
    workflow.is_used = true
  end

  -- Notes that a task has ended: counts it in its batch, and keeps its result. `endings.add` describes `task`.
  -- `has_records` says that the queue has any records. The commit then deletes those of the task's progress and crashes.
  function workflow.ended(task, has_records)
    if has_records and task.id then push_pair(workflow.runs, 'run:' .. task.id, 'crashes:' .. task.id) end
    local tag = task.tag or ''
    -- Only the tag can name a batch, and only the tag or the task's name can ask for a result.
    if tag == '' and not task.name then return end

    local outcome = task.outcome or 'cancelled'
    local result_lasts, counts = workflow.parse(tag)
    if counts then counts[outcome] = (counts[outcome] or 0) + 1 end

    if task.queue then
      -- It is a delayed follow-up for another queue, where its waiter looks for the result. It has just been counted, so the
      -- tag that goes there names no batch.
      local ending = {id = task.id, tag = digits(result_lasts), name = task.name, outcome = outcome, detail = task.detail}
      table.insert(ended_elsewhere, {queue = task.queue, ending = ending})
      workflow.is_used = true
    else
      note_result(task, outcome, result_lasts)
    end
  end

  -- Tells a cancelled batch that this queue has none of its members left.
  function workflow.report_swept(batch)
    -- The report travels with the counts, so the batch needs some, even if they are empty.
    counts_of(batch)
    swept_batches[batch] = true
  end

  -- Adds the counts to the batches of this queue, and sends the others through the outbox.
  -- `reserved_numbers` is nil, or has an outbox number for each such batch, which puts its counts ahead of the follow-ups.
  local function write_counts(reserved_numbers)
    for id, counts in pairs(workflow.counts) do
      -- This queue is *swept* if it has no task of a cancelled batch left.
      local is_swept = swept_batches[id]
      local swept_queue = is_swept and batches.OWN_QUEUE
      local is_in_this_queue = batches.count(id, counts, swept_queue)
      if not is_in_this_queue then
        local number = reserved_numbers and reserved_numbers[id]
        outbox.send_counts(id, counts, is_swept, number)
      end
    end
  end

  -- Writes everything that was noted, and the follow-ups from `open_follow_ups` if there are any.
  function workflow.commit(follow_ups)
    -- Follow-ups are stored before they are counted, or a failure would leave a batch waiting for tasks that do not exist.
    local reserved_numbers
    if follow_ups then
      follow_ups.enqueue()
      reserved_numbers = follow_ups.send()
    end
    if next(workflow.counts) then
      -- Follow-ups with limits are only in memory so far.
      save_enqueued(queue)
      write_counts(reserved_numbers)
    end
    batches.commit()
    index_enqueued(queue)

    for _, task in ipairs(ended_elsewhere) do outbox.send_ending(task.queue, task.ending) end
    if #results > 0 then records.put_all(result_lifetimes, results) end
    for i = 1, #results, 2 do records.announce(results[i]) end

    outbox.commit()
    in_parts(workflow.runs, records.delete_runs)
    records.commit()
  end
  return workflow
end

-- Keeps a record of each finished task for a while, so that users can look it up. ../finished.rs has the format.
-- A `task` here is the table that `endings.add` in settle/end.lua describes.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_field.lua"
--#include "../workflow/records.lua"

-- The JSON that describes a task. Callers know different parts of it, so this takes the best that is there: the message that was
-- given, the message in its stream entry, its member of the delayed set, or only its name. A long one is cut.
local function message_of(task)
  if task.message then return task.message end
  local message = task.fields and value_of(task.fields, 'payload')
  local enqueued = message and string.match(value_of(task.fields, 'enqueued') or '', '^%d+$')
  if enqueued then return '{"enqueued":' .. enqueued .. ',' .. string.sub(message, 2, FINISHED_MESSAGE_BYTES) end
  return string.sub(message or task.member or cjson.encode({task = task.name}), 1, FINISHED_MESSAGE_BYTES)
end

-- Returns a table whose `add` collects finished tasks, and whose `commit` stores them.
-- Returns nil if the server is out of memory: the tasks then end without a record.
local function open_finished(queue)
  if not pcall(check_memory, queue.finished_expiries) then return nil end

  local kept_ms, most_kept = string.match(queue.retention, '^(%d+) (%d*)$')
  kept_ms = tonumber(kept_ms)
  -- Nil if any number of tasks is kept.
  most_kept = tonumber(most_kept)

  local records = open_records(queue.finished, queue.finished_expiries)
  local now = digits(records.now())
  -- The two lists for `records.put_all`.
  local expiries, values = {}, {}
  local finished = {}

  -- Notes a task's record, for `commit` to store.
  function finished.add(task, outcome)
    -- `run` has the number of attempts, and perhaps details of the last one. Without it, the field `retry` gives that number.
    local run = task.run
    if not run then
      local retry = task.fields and value_of(task.fields, 'retry')
      run = attempts_in_retry_field(retry)
    end
    push_pair(expiries, kept_ms, task.id)
    push_pair(values, task.id, outcome .. ' ' .. now .. ' ' .. run .. '\n' .. message_of(task))
  end

  -- Enforces `most_kept`. Deletes up to `count` records that would outlast the current retention, and then up to `count` of
  -- those that are older than the newest `most_kept`.
  local function delete_excess(count)
    -- Records from a longer retention would pass for the newest. The minute allows for a clock that was set back.
    local too_late = digits(records.now() + kept_ms + 60000)
    local overlong = redis.call('ZRANGE', queue.finished_expiries, too_late, '+inf', 'BYSCORE', 'LIMIT', 0, count)
    in_parts(overlong, records.delete)

    -- Negative ranks count from the newest.
    local excess = redis.call('ZRANGE', queue.finished_expiries, digits(-most_kept - count), digits(-most_kept - 1))
    in_parts(excess, records.delete)
  end

  -- Stores the noted records, and deletes old ones if their number is limited.
  function finished.commit()
    local added_count = math.floor(#values / 2)
    if added_count == 0 then return end

    records.put_all(expiries, values)
    if most_kept then delete_excess(added_count + PRUNE_BUDGET_TASKS) end
    records.commit()
  end
  return finished
end

-- Keeps finished tasks. ../finished.rs has the format.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_field.lua"
--#include "../workflow/records.lua"

-- Beyond as many records as it adds, a script deletes this many, so that a lower limit takes effect.
local EXTRA_DELETIONS = 100

-- The JSON that describes a task of `endings.add`: its message, or else its member of a set, or else only its name.
local function message_of(task)
  if task.message then return task.message end
  local message = task.fields and value_of(task.fields, 'payload')
  return message or task.member or cjson.encode({task = task.name})
end

-- Collects the tasks to keep, until `finished.commit`. Returns nil if the server is full, where tasks have to end all the same.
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

  -- Notes the record of a task of `endings.add`.
  function finished.add(task, outcome)
    local run = task.run
    if not run then
      local retry = task.fields and value_of(task.fields, 'retry')
      run = attempts_in_retry_field(retry)
    end
    local message = string.sub(message_of(task), 1, FINISHED_MESSAGE_BYTES)

    push_pair(expiries, kept_ms, task.id)
    push_pair(values, task.id, outcome .. ' ' .. now .. ' ' .. run .. '\n' .. message)
  end

  -- Deletes up to `count` records that expire too late, and as many of those beyond the newest `most_kept`.
  local function delete_excess(count)
    -- Records from a longer retention would pass for the newest. The minute allows for a clock that was set back.
    local too_late = digits(records.now() + kept_ms + 60000)
    local overlong = redis.call('ZRANGE', queue.finished_expiries, too_late, '+inf', 'BYSCORE', 'LIMIT', 0, count)
    in_parts(overlong, records.delete)

    -- Negative ranks count from the newest.
    local excess = redis.call('ZRANGE', queue.finished_expiries, digits(-most_kept - count), digits(-most_kept - 1))
    in_parts(excess, records.delete)
  end

  function finished.commit()
    local added_count = math.floor(#values / 2)
    if added_count == 0 then return end

    records.put_all(expiries, values)
    if most_kept then delete_excess(added_count + EXTRA_DELETIONS) end
    records.commit()
  end
  return finished
end

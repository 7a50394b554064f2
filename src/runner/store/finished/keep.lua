-- Keeps finished tasks. ../finished.rs has the format.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_field.lua"
--#include "../workflow/records.lua"

-- Beyond as many records as it adds, a script deletes this many, so that a lower limit takes effect.
local EXTRA_DELETIONS = 100

-- The message or the member of a task that `endings.add` takes.
local function message_of(task)
  return task.message or task.fields and value_of(task.fields, 'payload') or task.member or cjson.encode({task = task.name})
end

-- Nothing if the server is full, where tasks have to end all the same.
local function open_finished(queue)
  if not pcall(check_memory, queue.finished_expiries) then return nil end
  local lasts, most = string.match(queue.retention, '^(%d+) (%d*)$')
  lasts, most = tonumber(lasts), tonumber(most)
  local finished, records, expiries, values = {}, open_records(queue.finished, queue.finished_expiries), {}, {}
  local now = digits(records.now())

  function finished.add(task, outcome)
    local run = task.run or attempts_in_retry_field(task.fields and value_of(task.fields, 'retry'))
    push_pair(expiries, lasts, task.id)
    push_pair(values, task.id, outcome .. ' ' .. now .. ' ' .. run .. '\n' .. string.sub(message_of(task), 1, FINISHED_MESSAGE_BYTES))
  end

  local function delete_range(...) in_parts(redis.call('ZRANGE', queue.finished_expiries, ...), records.delete) end

  function finished.commit()
    if not values[1] then return end
    local step = math.floor(#values / 2) + EXTRA_DELETIONS
    records.put_all(expiries, values)
    if most then
      -- Records from a longer retention would pass for the newest. The minute allows for a clock that was set back.
      delete_range(digits(records.now() + lasts + 60000), '+inf', 'BYSCORE', 'LIMIT', 0, step)
      delete_range(digits(-most - step), digits(-most - 1))
    end
    records.commit()
  end
  return finished
end

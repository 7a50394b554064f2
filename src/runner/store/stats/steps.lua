-- The counts of one task in a history: its last steps of ten minutes, separated by commas, the newest first. A step is its
-- start in Unix seconds, and some numbers.
--#include "../../../lua/time.lua"

local KEPT_STEPS = 6

-- Lets `change` update the numbers of the current step. Returns the field's old value.
local function update_step(history, field, now, size, change)
  local stored, start = redis.call('HGET', history, field), digits(now - now % TASK_STEP_SECONDS)
  local newest, older = string.match(stored or '', '^([^,]*)(.*)')
  local numbers = {string.match(newest, '^' .. start .. string.rep(' (%d+)', size) .. '$')}
  -- A new step begins, and the oldest may have to go.
  if stored and not numbers[1] then older = string.match(',' .. stored, string.rep(',?[^,]*', KEPT_STEPS - 1)) end

  for i = 1, size do numbers[i] = tonumber(numbers[i] or 0) end
  change(numbers)
  redis.call('HSET', history, field, start .. string.format(string.rep(' %.0f', size), unpack(numbers)) .. older)
  return stored
end

-- Counts tasks that have ended in place of a run.
local function count_dropped(history, outcome, name, now, count)
  local before = update_step(history, outcome .. ':' .. name, now, 1, function(step) step[1] = step[1] + count end)
  -- A producer may have created the history.
  if not before then redis.call('PEXPIRE', history, '86400000') end
end

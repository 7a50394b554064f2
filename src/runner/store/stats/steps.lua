-- The counts of one task in a history: its last steps of ten minutes, separated by commas, the newest first. A step is its
-- start in Unix seconds, and some numbers.
--#include "../../../lua/time.lua"

local KEPT_STEPS = 6

-- Splits a field's value, which may be missing. Returns the start of the current step, its numbers as a list of texts, and the
-- older steps to keep, each after a comma. `pattern` captures a step's numbers. A step that begins now has none yet.
local function split_steps(stored, now, pattern)
  local current_start = now - now % TASK_STEP_SECONDS
  if not stored then return digits(current_start), {}, '' end

  local start, text, older = string.match(stored, '^(%d*)([^,]*)(.*)')
  local numbers = {string.match(text, pattern)}
  if numbers[1] and tonumber(start) == current_start then return start, numbers, older end

  -- A new step begins, and the oldest may have to go.
  local kept = string.match(',' .. stored, string.rep(',?[^,]*', KEPT_STEPS - 1))
  return digits(current_start), {}, kept
end

-- Lets `change` update the numbers of the current step, of which there are `size`. Returns the field's old value.
local function update_step(history, field, now, size, change)
  local stored = redis.call('HGET', history, field)
  local start, numbers, older = split_steps(stored, now, '^' .. string.rep(' (%d+)', size) .. '$')
  for i = 1, size do numbers[i] = tonumber(numbers[i] or 0) end
  change(numbers)
  redis.call('HSET', history, field, start .. string.format(string.rep(' %.0f', size), unpack(numbers)) .. older)
  return stored
end

-- Counts tasks that have ended in place of a run. Each step of such a field has one number.
local function count_dropped(history, outcome, name, now, count)
  local field = outcome .. ':' .. name
  local stored = redis.call('HGET', history, field)
  local start, numbers, older = split_steps(stored, now, '^ (%d+)$')
  local total = (numbers[1] or 0) + count
  redis.call('HSET', history, field, start .. ' ' .. digits(total) .. older)
  -- A producer may have created the history.
  if not stored then redis.call('PEXPIRE', history, '86400000') end
end

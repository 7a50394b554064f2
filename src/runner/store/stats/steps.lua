-- The counts of one task in a history: its last steps of ten minutes, separated by commas, the newest first. A step is its
-- start in Unix seconds, and some numbers.
local STEP_SECONDS, KEPT_STEPS = 600, 6

-- Lets `change` update the numbers of the current step. Returns the field's old value.
local function update_step(history, field, now, size, change)
  local stored, steps, start = redis.call('HGET', history, field), {}, now - now % STEP_SECONDS
  for step in string.gmatch(stored or '', '[^,]+') do steps[#steps + 1] = step end
  local numbers = {string.match(steps[1] or '', '^' .. start .. string.rep(' (%d+)', size) .. '$')}
  if not numbers[1] then table.insert(steps, 1, '') end
  for i = 1, size do numbers[i] = tonumber(numbers[i] or 0) end
  change(numbers)
  steps[1] = string.format('%.0f' .. string.rep(' %.0f', size), start, unpack(numbers))
  redis.call('HSET', history, field, table.concat(steps, ',', 1, math.min(#steps, KEPT_STEPS)))
  return stored
end

-- Counts tasks that have ended in place of a run.
local function count_dropped(history, outcome, name, now, count)
  local before = update_step(history, outcome .. ':' .. name, now, 1, function(step) step[1] = step[1] + count end)
  -- A producer may have created the history.
  if not before then redis.call('PEXPIRE', history, '86400000') end
end

-- Whether one entry id is smaller than another.
local function is_before(id, other)
  local ms, number = string.match(id, '(%d+)-(%d+)')
  local other_ms, other_number = string.match(other, '(%d+)-(%d+)')
  -- Subtracting converts the digits in half the time that `tonumber` takes.
  if ms == other_ms then return number - other_number < 0 end
  return ms - other_ms < 0
end

-- When a task was dispatched, in Unix ms. The id of one that was delayed has no time, so it counts as old.
local function time_in_id(id) return tonumber(string.match(id, '^(%d+)%-%d+$') or 0) end

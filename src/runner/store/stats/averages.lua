-- A queue's two moving averages of its run times, in µs. history.rs describes their fields.

-- Parses the fields `average` and `recent`, which may be missing. Returns nothing if there have been no runs.
local function parse_averages(fields)
  local micros, weight = string.match(fields[1] or '', '^(%d+) (%d+)$')
  if not micros then return end
  local average = {micros = micros, weight = weight}

  local at, recent_micros, recent_weight, beside = string.match(fields[2] or '', '^(%d+) (%d+) (%d+%.%d+) (%d+)$')
  -- Older releases update only `average`, and then `recent` is outdated.
  if beside ~= micros then return average, average end
  return average, {micros = recent_micros, weight = recent_weight, at = at}
end

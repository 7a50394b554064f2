-- Reads one step of the held-back tasks. Its arguments and its reply are those of inspect/list.lua.
-- KEYS: the limits' keys.
--#include "keys.lua"
--#include "records.lua"
--#include "row.lua"
--#include "walk.lua"

local from, most, longest = ARGV[3], tonumber(ARGV[4]), tonumber(ARGV[5])

local records, rows = limit_records(limit_keys), {}
local cursor = walk_held(records, from, most, function(task, fields)
  for i, text in ipairs(fields) do fields[i] = string.sub(text, 1, longest) end
  rows[#rows + 1] = limited_row(records, task, fields)
end)
return {cursor or false, rows}

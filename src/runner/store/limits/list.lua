-- Reads one step of the held-back tasks. Its reply is that of inspect/list.lua.
-- KEYS: the limits' keys.
-- ARGV: state and group (both unused), cursor (empty at first), most tasks, the length at which a value is cut.
--#include "records.lua"
--#include "row.lua"
--#include "walk.lua"

local limit_keys = {limits = KEYS[1], lanes = KEYS[2], tasks = KEYS[3], held = KEYS[4], timers = KEYS[5], checks = KEYS[6]}
local from, most, longest = ARGV[3], tonumber(ARGV[4]), tonumber(ARGV[5])

local records, rows = limit_records(limit_keys), {}
local cursor = walk_held(records, from, most, function(task, fields)
  for i, text in ipairs(fields) do fields[i] = string.sub(text, 1, longest) end
  rows[#rows + 1] = limited_row(records, task, fields)
end)
return {cursor or false, rows}

-- Reads one step of the held-back tasks, lane by lane. Its arguments and its reply are those of inspect/list.lua.
-- KEYS: the limits' keys.
-- The cursor has the lane, the last task that was read, and the next one in its line, if any.
--#include "keys.lua"
--#include "records.lua"
--#include "row.lua"

local cursor, most = ARGV[3], tonumber(ARGV[4])

local records = limit_records(limit_keys)
local rows, bytes_left = {}, 1048576
local name, previous, following = cmsgpack.unpack(cursor)

local function held_back(id)
  local task = id and records.task(id)
  return task and task.fields and task.lanes[task.passed + 1] == name and task
end

local task
if following then
  task, previous = held_back(following), held_back(previous)
  -- If both have left the line, it has most likely moved past them.
  task = task or held_back(previous and previous.after or not previous and records.lane(name).first)
end
for count = 1, most do
  if not task then
    name = redis.call('ZRANGE', limit_keys.held, '(' .. (name or ''), '+', 'BYLEX', 'LIMIT', 0, 1)[1]
    if not name then break end
    task = held_back(records.lane(name).first)
  end
  if task then
    rows[#rows + 1] = limited_row(records, task)
    local fields = rows[#rows][2][2]
    for i, text in ipairs(fields) do fields[i], bytes_left = string.sub(text, 1, 1048576), bytes_left - #text end
  end
  if count == most or bytes_left <= 0 then return {cmsgpack.pack(name, task and task.id, task and task.after), rows} end
  task = task and held_back(task.after)
end
return {false, rows}

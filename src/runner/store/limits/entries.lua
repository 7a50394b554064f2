--#include "../includes/append.lua"
--#include "../includes/lists.lua"

-- The fields of a new task as its record has them: the message alone if there are no others.
local function stored_fields(id, fields)
  if not fields[3] then return fields[2] end
  local stored = {unpack(fields)}
  push_pair(stored, 'retry', id .. ' 0 ')
  return stored
end

-- Appends a task with such fields and its permit. Other scripts expect the message first and `retry` last.
local function append_admitted(queue, entry, id, fields, permit)
  if type(fields) == 'string' then return append(queue, entry, 'payload', fields, 'permit', permit, 'retry', id .. ' 0 ') end
  return append(queue, entry, fields[1], fields[2], 'permit', permit, unpack(fields, 3))
end

-- Adds the messages of delayed tasks to the stream.
-- KEYS: stream, its index.
-- ARGV: message of each, its field `retry`, and its headers or nothing.
-- Returns their ids.
--#include "../includes/fence.lua"
--#include "../includes/index.lua"
--#include "../includes/append_task.lua"

local stream, index = KEYS[1], KEYS[2]

local ids, moved = {}, {}
-- If the server refuses any, it refuses the first one, and nothing has been added.
for i = 1, #ARGV, 3 do
  local message, retry, headers = unpack(ARGV, i, i + 2)
  local fields = headers == '' and {'payload', message} or {'payload', message, 'headers', headers}
  ids[#ids + 1] = append_task(stream, fields, retry)
  if type(ids[#ids]) == 'table' then return ids[#ids] end
  local id = string.match(retry, '^%S+')
  if id then moved[#moved + 1], moved[#moved + 2] = id, ids[#ids] end
end
index_entries(index, stream, moved)
return ids

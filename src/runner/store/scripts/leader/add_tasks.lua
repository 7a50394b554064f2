-- Adds the messages of delayed tasks to the stream.
-- KEYS[3]: stream.
-- ARGV[3..]: message of each, its field `retry`, and its headers or nothing.
-- Returns their ids.
if not leads() then return redis.status_reply('NOTLEADER') end
local ids = {}
-- If the server refuses any, it refuses the first one, and nothing has been added.
for i = 3, #ARGV, 3 do
  local fields = ARGV[i + 2] == '' and {'payload', ARGV[i]} or {'payload', ARGV[i], 'headers', ARGV[i + 2]}
  ids[#ids + 1] = append_task(KEYS[3], fields, ARGV[i + 1])
  if type(ids[#ids]) == 'table' then return ids[#ids] end
end
return ids

-- Adds the messages of delayed tasks to the stream.
-- KEYS[3..]: stream, its index.
-- ARGV[3..]: message of each, its field `retry`, and its headers or nothing.
-- Returns their ids.
if not leads() then return redis.status_reply('NOTLEADER') end
local ids, moved = {}, {}
-- If the server refuses any, it refuses the first one, and nothing has been added.
for i = 3, #ARGV, 3 do
  local fields = ARGV[i + 2] == '' and {'payload', ARGV[i]} or {'payload', ARGV[i], 'headers', ARGV[i + 2]}
  ids[#ids + 1] = append_task(KEYS[3], fields, ARGV[i + 1])
  if type(ids[#ids]) == 'table' then return ids[#ids] end
  local id = string.match(ARGV[i + 1], '^%S+')
  if id then moved[#moved + 1], moved[#moved + 2] = id, ids[#ids] end
end
index_entries(KEYS[4], KEYS[3], moved)
return ids

-- Deletes the messages that were delivered, and reads the next ones: at most 500, or about 1 MiB.
-- KEYS: those of ended.lua.
-- ARGV: who forwards them, the number of the last one delivered.
-- Returns for each its number, kind, target, lock and the whole message; none while somebody else forwards.
-- After a script's first write, a server that is out of memory lets it finish.
redis.call('ZREM', outbox.key, '')
local forwarder = records.get('forwarder')
local is_own, messages, bytes_left = not forwarder or forwarder == ARGV[1], {}, 1048576
while #messages < 500 and bytes_left > 0 do
  -- One by one, since a whole range could be too large.
  local message = redis.call('ZRANGE', outbox.key, #messages, #messages)[1]
  if not message then break end
  local _, head = cmsgpack.unpack_one(message)
  if tonumber(head[1]) <= tonumber(ARGV[2]) then
    redis.call('ZREM', outbox.key, message)
  elseif is_own then
    head[5], messages[#messages + 1], bytes_left = message, head, bytes_left - #message
  else
    break
  end
end
if #messages > 0 then records.put('forwarder', 3000, ARGV[1]) elseif is_own then records.delete('forwarder') end
records.commit()
return messages

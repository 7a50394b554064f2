-- Redis rolls nothing back, so a missing permission or a key of another type has to fail a script before its first change.
-- And after a first write that needs no memory, such as a deletion, a server that is out of memory lets a script finish.
local NONE = 'taskrunner:none'

local function harmless_arguments(command)
  if command == 'ZADD' then return 'XX', '0', NONE end
  if command == 'XDEL' then return '0-0' end
  if command == 'ZRANGE' then return '1', '0' end
  if command == 'HSET' or command == 'XACK' then return NONE, '0-0' end
  return NONE
end

-- Runs these commands on a key in a way that changes nothing. HSET needs an HDEL before it.
local function check_access(key, command, ...)
  if not command then return end
  redis.call(command, key, harmless_arguments(command))
  if command == 'HSET' then redis.call('HDEL', key, NONE) end
  return check_access(key, ...)
end

-- XADD has no harmless form, except on a key that is not a stream.
local function check_append(other_key)
  local reply = redis.pcall('XADD', other_key, 'NOMKSTREAM', '*', '', '')
  if reply and not string.find(reply.err, 'WRONGTYPE Operation', 1, true) then error(reply.err, 0) end
end

-- Fails on a server that is out of memory, if it comes before the first write. The key is a sorted set.
local function check_memory(key) check_access(key, 'ZADD') end

-- Removes stored schedules, and with the last one the marker. It works on a full server.
-- A move needs the state at the moment of the removal, since the leader may advance a schedule until then.
-- KEYS: stored schedules, their due times, their names, declared schedules.
-- ARGV: whether a WAIT follows (1 or 0), then names.
-- Returns how many of them there were; and the first one's `timing`, `done` and `paused`.
--#include "../includes/access.lua"
--#include "../includes/emptied.lua"

local schedules, due_index, names, declared = unpack(KEYS, 1, 4)
local is_awaited = ARGV[1] == '1'
local first_name = ARGV[2]
local KINDS = {'timing', 'missed', 'message', 'done', 'declared', 'last', 'paused'}

check_access(due_index, 'ZREM')
check_access(names, 'ZRANGE')
-- WAIT covers an earlier attempt only if this connection has written since.
if is_awaited then check_access(schedules, 'HDEL', 'HSET') end

local first = redis.call('HMGET', schedules, 'timing:' .. first_name, 'done:' .. first_name, 'paused:' .. first_name)
local removed = 0
for i = 2, #ARGV do
  local name, fields = ARGV[i], {}
  for at, kind in ipairs(KINDS) do fields[at] = kind .. ':' .. name end
  local parts = call_or(0, 'HDEL', schedules, unpack(fields)) + call_or(0, 'ZREM', due_index, name) + call_or(0, 'ZREM', names, name)
  if parts > 0 then removed = removed + 1 end
end
if not call_or({}, 'ZRANGE', due_index, 0, 0)[1] then
  redis.call('HDEL', declared, 'stored')
  call_or(0, 'HDEL', schedules, 'leaders')
end
return {removed, first}

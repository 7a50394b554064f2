-- Removes stored schedules and the claims on their names, and with the last one the marker. It works on a full server.
-- A move leaves a trace, and any other removal deletes it.
-- KEYS: stored schedules, their due times, their names, declared schedules.
-- ARGV: whether a WAIT follows (1 or 0), the mover's claim (empty unless this is a move), then names (one for a move).
-- Returns how many of them there were; and for a move the trace, which an earlier one may have left.
--#include "../includes/access.lua"
--#include "../includes/emptied.lua"

local schedules, due_index, names, declared = unpack(KEYS, 1, 4)
local is_awaited = ARGV[1] == '1'
local mover = ARGV[2] ~= '' and ARGV[2]
local first_name = ARGV[3]
local KINDS = {'timing', 'missed', 'message', 'done', 'declared', 'last', 'paused'}

local function leave_trace(name)
  local timing, done, version, is_paused, earlier = unpack(redis.call('HMGET', schedules,
    'timing:' .. name, 'done:' .. name, 'declared:' .. name, 'paused:' .. name, 'trace:' .. name))
  if not (timing and done and version) then return earlier end
  local trace = table.concat({mover, done, version, is_paused and '1' or '0', timing}, ' ')
  redis.call('HSET', schedules, 'trace:' .. name, trace)
  return trace
end

check_access(due_index, 'ZREM')
check_access(names, 'ZRANGE')
-- WAIT covers an earlier attempt only if this connection has written since.
if is_awaited then check_access(schedules, 'HDEL', 'HSET') end

local trace = mover and leave_trace(first_name)
local removed = 0
for i = 3, #ARGV do
  local name, fields = ARGV[i], {}
  for at, kind in ipairs(KINDS) do fields[at] = kind .. ':' .. name end
  local parts = call_or(0, 'HDEL', schedules, unpack(fields)) + call_or(0, 'ZREM', due_index, name) + call_or(0, 'ZREM', names, name)
  if parts > 0 then removed = removed + 1 end
  call_or(0, 'HDEL', schedules, 'claim:' .. name)
  if not mover then call_or(0, 'HDEL', schedules, 'trace:' .. name) end
end
if not call_or({}, 'ZRANGE', due_index, 0, 0)[1] then
  redis.call('HDEL', declared, 'stored')
  call_or(0, 'HDEL', schedules, 'leaders')
end
return {removed, trace}

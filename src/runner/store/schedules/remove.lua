-- Removes retired schedules, except those that an instance has declared again.
-- KEYS: those of `fence`; then schedules.
-- ARGV: those of `fence`; then for each schedule its name, and when it was retired.
-- Returns the names of those that it has removed.
--#include "../includes/emptied.lua"
--#include "../includes/fence.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local schedules = KEYS[3]
local KINDS = {'timing', 'missed', 'message', 'done', 'retired', 'revived', 'last', 'paused'}

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local removed = {}
for i = 4, #ARGV, 2 do
  local name, retired_at = ARGV[i], ARGV[i + 1]
  local declared, retired = unpack(call_or({}, 'HMGET', schedules, 'declared:' .. name, 'retired:' .. name))
  if not declared and retired == retired_at then
    local fields = {}
    for at, kind in ipairs(KINDS) do fields[at] = kind .. ':' .. name end
    redis.call('HDEL', schedules, unpack(fields))
    removed[#removed + 1] = name
  end
end
return removed

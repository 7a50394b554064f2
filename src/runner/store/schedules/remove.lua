-- Removes retired schedules, except those that an instance has declared again.
-- KEYS: those of `fence`; then schedules.
-- ARGV: those of `fence`; then for each schedule its name, and when it was retired.
-- Returns the names of those that it has removed.
--#include "../includes/emptied.lua"
--#include "../includes/fence.lua"
--#include "fields.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local schedules = KEYS[3]

-- Whether a schedule was retired at this time, and no instance has declared it since.
local function is_retired_since(name, time)
  -- `call_or` is `redis.call`, but returns its first argument if a migrating cluster slot refuses a key that was just emptied.
  local is_declared, retired_at = unpack(call_or({}, 'HMGET', schedules, declared_field(name), retired_field(name)))
  return not is_declared and retired_at == time
end

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local removed = {}
for i = 4, #ARGV, 2 do
  local name, retired_at = ARGV[i], ARGV[i + 1]
  if is_retired_since(name, retired_at) then
    redis.call('HDEL', schedules, fields_of_retired(name))
    table.insert(removed, name)
  end
end
return removed

--#include "keys.lua"
--#include "../includes/queue_keys.lua"
--#include "rules.lua"

-- The limits in a script that ends tasks. They are opened on first use.
local opened_limits = nil

-- The queue's limits, or false if none is in use.
local function used_limits()
  if opened_limits == nil then
    opened_limits = redis.call('EXISTS', limit_keys.limits) == 1 and open_limits(queue_keys.stream)
  end
  return opened_limits
end

-- Fails now if admitting tasks would.
local are_limits_checked = false
local function check_limits()
  if are_limits_checked then return end
  opened_limits.check_access()
  check_access(limit_keys.limits, 'HGET')
  check_access(limit_keys.lanes, 'HMGET')
  check_append(queue_keys.ended_locks)
  are_limits_checked = true
end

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

-- Fails now if committing the limits would, so that a script which is repeated has written nothing.
local are_limits_checked = false
local function check_limits()
  local keys = limit_keys
  if not are_limits_checked
    and (opened_limits or redis.call('EXISTS', keys.limits, keys.lanes, keys.tasks, keys.held, keys.timers, keys.checks) > 0)
  then
    opened_limits = opened_limits or open_limits(queue_keys.stream)
    opened_limits.check_access()
    redis.call('HGET', keys.limits, '')
    redis.call('HGET', keys.lanes, '')
  end
  are_limits_checked = true
end

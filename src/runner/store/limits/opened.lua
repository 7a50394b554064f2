-- The limits in a script that has `QueueKeys::ended_keys` last in KEYS. They are opened on first use.
local LIMITS_AT, opened_limits = #KEYS - 10, nil

-- The queue's limits, or false if none is in use.
local function used_limits()
  if opened_limits == nil then
    opened_limits = redis.call('EXISTS', KEYS[LIMITS_AT]) == 1 and open_limits(KEYS[#KEYS], LIMITS_AT)
  end
  return opened_limits
end

-- Fails now if committing the limits would, so that a script which is repeated has written nothing.
local are_limits_checked = false
local function check_limits()
  if not are_limits_checked and (opened_limits or redis.call('EXISTS', unpack(KEYS, LIMITS_AT, LIMITS_AT + 5)) > 0) then
    opened_limits = opened_limits or open_limits(KEYS[#KEYS], LIMITS_AT)
    opened_limits.check_access()
    redis.call('HGET', opened_limits.keys.limits, '')
    redis.call('HGET', opened_limits.keys.lanes, '')
  end
  are_limits_checked = true
end


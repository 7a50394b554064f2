-- The limits in a script that has `QueueKeys::ended_keys` last in KEYS. They are opened on first use.
local LIMITS_AT, opened_limits = #KEYS - 10, nil

-- The queue's limits, or false if none is in use.
local function used_limits()
  if opened_limits == nil then
    opened_limits = redis.call('EXISTS', KEYS[LIMITS_AT]) == 1 and open_limits(KEYS[#KEYS], LIMITS_AT)
  end
  return opened_limits
end


-- What strict mode adds to an attempt.
--#include "../../../../../lua/time.lua"
--#include "data_set.lua"
--#include "count_replicas.lua"
--#include "standbys.lua"
--#include "follow.lua"
--#include "attempt.lua"

-- Parks the lease if another instance may still lead. Returns the script's reply, or else nil and the data set if the
-- caller may win. `last` comes from `read_last`.
local function park(lease, term_key, caller, holder, last, now_ms)
  local parked_id = 'hold/' .. caller.id
  local data_set, attached = read_data_set(caller.replicas)
  if type(data_set) == 'table' then return data_set end
  local is_known = recorded_data_set(term_key) == data_set
  if holder == parked_id and is_known then return stand_by(lease, term_key, caller, holder) end
  -- The last holder may have known of a longer ttl than this instance does.
  local longest = math.max(caller.longest, tonumber(last.longest) or 0)
  data_set = count_replicas(term_key, data_set, attached, caller.replicas, longest)
  -- For how long the lease must be parked before an instance can win it, in milliseconds.
  local parked_for = 0
  if holder == parked_id then
    -- Too few replicas acknowledged the parked lease in time. It is written again for the rest of its time.
    parked_for = redis.call('PTTL', lease)
    if parked_for < 1 then parked_for = longest end
  elseif not is_known then
    -- This data set may lack a lease that was won in another one, also if it has an old lease of this instance.
    parked_for = longest
  elseif not holder and last.holder ~= caller.id then
    -- If the lease vanished before its expiry, its holder may still lead. Only the holder itself knows that it does
    -- not.
    parked_for = math.min((tonumber(last['until']) or 0) - now_ms, longest)
  end
  if parked_for <= 0 then return nil, data_set end

  drop_own_lease(lease, caller.ttl)
  redis.call('HSET', term_key, 'holder', parked_id, 'attempt', caller.attempt, 'until', digits(now_ms + parked_for),
    'replicas', caller.replicas, 'longest', digits(longest))
  redis.call('SET', lease, parked_id, 'PX', digits(parked_for))
  -- Its confirmation can extend the parked lease to the longest ttl.
  pcall(record_standby, term_key, caller, longest)
  return {'parked', parked_id, parked_for, not is_known and data_set or nil}
end

-- A queue's sorted set of the ids of cancelled tasks and batches, scored by Unix ms. An id leaves it when its task or batch ends.
--#include "../../../lua/time.lua"
--#include "emptied.lua"
--#include "lists.lua"
--#include "persist.lua"

-- For how many ms an id is kept if no Rust instance sees that end.
local CANCELLATION_LASTS = 30 * 86400000

local function forget_old_cancellations(set)
  local too_old = digits(server_millis() - CANCELLATION_LASTS)
  call_in_parts('ZREM', set, call_or({}, 'ZRANGE', set, '-inf', too_old, 'BYSCORE', 'LIMIT', 0, BUDGET_ENTRIES))
end

-- Lists an id where all instances look, and notifies them on `channel`.
local function list_cancelled(set, id, channel)
  redis.call('ZADD', set, digits(server_millis()), id)
  forget_old_cancellations(set)
  -- A stored set can have an expiry, which must not come early.
  if not persist(set) then redis.pcall('PEXPIRE', set, CANCELLATION_LASTS) end

  -- If the user may not publish, the instances find the id with their next heartbeats.
  redis.pcall('PUBLISH', channel, id)
end

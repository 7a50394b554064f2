-- The limits in a script that ends tasks. They are opened on first use, and kept as `queue.opened_limits`.
--#include "../includes/access.lua"
--#include "rules.lua"

local function limits_of(queue)
  queue.opened_limits = queue.opened_limits or open_limits(queue)
  return queue.opened_limits
end

-- The queue's limits, or false if none is in use.
local function used_limits(queue)
  if queue.opened_limits == nil then queue.opened_limits = redis.call('EXISTS', queue.limits) == 1 and open_limits(queue) end
  return queue.opened_limits
end

-- Fails now if admitting tasks would.
local function check_limits(queue)
  if queue.are_limits_checked then return end
  queue.opened_limits.check_access()
  check_access(queue.limits, 'HGET')
  check_access(queue.lanes, 'HMGET')
  check_append(queue.ended_locks)
  queue.are_limits_checked = true
end

-- Writes the changes so far, and frees their memory.
local function flush_limits(queue)
  if not queue.opened_limits then return end
  queue.opened_limits.commit()
  queue.opened_limits = open_limits(queue)
end

-- Notifies single standbys of a free lease. The message is the last term's token.
-- A *standby* is an instance that waits to lead. Each listens on a channel of its own.
--#include "../../../../../lua/time.lua"
--#include "ranking.lua"

-- Tells a standby that it should take the lease. Returns whether it is listening.
local function wake(lease, id, token)
  -- A user without the permission to publish gets an error, which counts as no listener.
  local count = redis.pcall('PUBLISH', lease .. ':' .. id .. ':wake', token)
  return type(count) == 'number' and count > 0
end

-- Wakes the best standby that is listening. Returns whether there is one.
local function wake_best(lease, term_key, token)
  -- `ranked` sorts the best first. It returns nothing while ranks are ignored because leaders keep failing.
  local standbys = ranked(term_key, server_millis()) or {}
  for _, standby in ipairs(standbys) do
    if wake(lease, standby.id, token) then return true end
  end
  return false
end

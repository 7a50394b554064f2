-- A session's first attempt: does what acquire.lua does, and reads the eviction policy.
-- KEYS: lease, term.
-- ARGV: the fields of a caller, which includes/follow.lua describes.
--#include "includes/check_write.lua"
--#include "includes/follow.lua"
--#include "includes/attempt.lua"
--#include "includes/eviction.lua"
--#include "includes/loss.lua"
--#include "includes/other_kind.lua"

local lease, term_key = unpack(KEYS)
local caller = new_caller(unpack(ARGV))

-- Tries to win the lease, and returns what acquire.lua would.
local function attempt()
  -- The first only tests that the server accepts writes, which a replica does not.
  local refused = check_write(term_key) or refuse_other_kind(term_key, caller)
  if refused then return refused end

  note_loss(term_key, caller)
  local holder = redis.call('GET', lease)
  return acquire(lease, term_key, caller, holder)
end

return with_eviction_policy(attempt())

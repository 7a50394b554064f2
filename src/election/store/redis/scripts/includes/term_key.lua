-- The term key is a hash without an expiry. These fields describe the latest term, which may have ended:
--   token, holder     its fencing token, and its leader's id
--   since, ttl        when it began (µs), and the ttl with which its leader renews (ms)
--   attempt           the number of the attempt that won it
--   resign            the token of a term whose leader is asked to step down
--   floor             a number that the next token must exceed
--   until             when the lease expires (ms), or 0 after a release
-- Strict mode adds:
--   replicas          the configured number of replicas
--   longest           the longest ttl in the group (ms)
--   unconfirmed       the token of a win that still waits for replicas
--   lineage, syncs    the data set of the latest win
--   acknowledged      a later data set, in which a quorum has acknowledged a write
-- checkpoint.lua, loss.lua, terms.lua, streak.lua, slots.lua and successor.lua describe the fields that they own.

-- Reads these fields, and returns their values by name. A missing field is nil.
-- Scripts that must be small or fast unpack the reply to HMGET into named variables instead.
local function read_fields(term_key, names)
  local values = redis.call('HMGET', term_key, unpack(names))
  local fields = {}
  for at = 1, #names do
    if values[at] then fields[names[at]] = values[at] end
  end
  return fields
end

-- Stores a checkpoint, if this id holds the lease with this token. A newer checkpoint stays.
-- KEYS: lease, term.
-- ARGV: id, token, the number of this save, the value.
-- Returns 'saved' and the time (µs), or 'ghost' if the term does not hold the lease.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/checkpoint.lua"
--#include "includes/holds_lease.lua"

local lease, term_key = unpack(KEYS)
local id, token, number, value = unpack(ARGV)

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end
if not holds_lease(lease, term_key, id, token) then return {'ghost'} end

local now = digits(server_micros())
write_checkpoint(term_key, pack_saved(token, number, now, value), value, token)
return {'saved', now}

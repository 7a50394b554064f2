-- Tries to win the lease with SET NX PX. `acquire` in includes/attempt.lua has the steps.
-- KEYS: lease, term.
-- ARGV: the fields of a caller, which includes/follow.lua describes.
-- Returns 'won' or 'won_new', the token and the time (µs); what `stand_by` returns; 'lost' and the ms for which the lease is
-- parked; 'other_kind'; 'undated'; or 'ghost' for an outdated attempt. What `describe_data_set` returns follows a win and 'lost'.
--#include "includes/check_write.lua"
--#include "includes/follow.lua"
--#include "includes/loss.lua"
--#include "includes/other_kind.lua"

local lease, term_key = unpack(KEYS)
local caller = new_caller(ARGV[#ARGV], unpack(ARGV, 1, #ARGV - 1))

-- The first only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key) or refuse_other_kind(term_key, caller)
if refused then return refused end

local holder = redis.call('GET', lease)
-- A follower looks too, so that the wait after a loss passes while a surviving lease is still held.
refused = note_loss(term_key, caller, not holder)
if refused then return refused end

-- `acquire` starts with the same check. Here it saves a follower the cost of the definitions below.
if holder and holder ~= caller.id then return stand_by(lease, term_key, caller, holder) end

--#include "includes/attempt.lua"
return acquire(lease, term_key, caller, holder)

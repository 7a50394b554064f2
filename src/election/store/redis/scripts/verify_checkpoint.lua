-- Goes before renew.lua, in the same script, once a term has a checkpoint. A snapshot or a replica can have the lease and
-- lack the latest checkpoint. The leader then has to restore both.
-- KEYS: lease, term.
-- ARGV: those of renew.lua. The last but one is the field `saved` of the leader's checkpoint, which renew.lua ignores.
-- Returns 'vacant' if the checkpoint is lost. Otherwise renew.lua goes on.
--#include "includes/check_write.lua"
--#include "includes/checkpoint.lua"
--#include "includes/holds_lease.lua"

local lease, term_key = unpack(KEYS)
local saved = ARGV[#ARGV - 1]
local id, token = unpack(ARGV)

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end
if holds_lease(lease, term_key, id, token) and lacks_checkpoint(term_key, saved, token) then return {'vacant'} end

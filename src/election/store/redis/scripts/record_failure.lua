-- Records why the latest term has failed, if it has this id and token. store/record.rs has the format.
-- KEYS: lease, term.
-- ARGV: id, token, reason, error.
-- Returns 'recorded', or 'ghost' if this is not the latest term.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/streak.lua"
--#include "includes/term_key.lua"
--#include "includes/terms.lua"

local lease, term_key = unpack(KEYS)
local id, token, reason, message = unpack(ARGV)

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local term = read_fields(term_key, {'token', 'holder', 'terms'})
if term.token ~= token or term.holder ~= id then return {'ghost'} end

local now = server_micros()
extend_streak(term_key, 'streak', now, message)
redis.call('HSET', term_key, 'failure', token .. ' ' .. digits(now) .. ' ' .. id .. '\n' .. message)

-- The history gets the reason now, because a job that hangs prevents the release.
write_term_ending(term_key, tonumber(term.terms) or 0, token, reason, id)
return {'recorded'}

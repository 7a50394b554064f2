-- Records that the latest term's job holds the lease beyond its grace period, if that term has this id and token.
-- The field `overrun` has the token, and the time of the first such report in Unix µs.
-- KEYS: lease, term.
-- ARGV: id, token.
-- Returns 'recorded', or 'ghost' if this is not the latest term.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/term_key.lua"

local lease, term_key = unpack(KEYS)
local id, token = unpack(ARGV)

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local term = read_fields(term_key, {'token', 'holder', 'overrun'})
if term.token ~= token or term.holder ~= id then return {'ghost'} end

local is_recorded = term.overrun and term.overrun:match('^%d+') == token
if not is_recorded then redis.call('HSET', term_key, 'overrun', token .. ' ' .. digits(server_micros())) end
return {'recorded'}

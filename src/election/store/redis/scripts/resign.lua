-- Asks the leader to step down. It reads the request with its next renewal. A Go instance has no token and reads none.
-- KEYS: lease, term.
-- ARGV: the successor's id or '', and optionally the token of the only term to ask.
-- Returns 'vacant', or what includes/held.lua returns.
--#include "includes/check_write.lua"
--#include "includes/held.lua"
--#include "includes/successor.lua"

local lease, term_key = unpack(KEYS)
local successor, only_term = unpack(ARGV)

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
if not holder then return {'vacant'} end
local answer = held(lease, term_key, holder)
local token = held_token(answer)
if token == '' then return answer end
if only_term and only_term ~= token then return answer end

redis.call('HSET', term_key, 'resign', token, 'successor', pack_successor(token, successor))
if successor ~= '' then redis.call('HSET', term_key, 'ranked', 1) end
return answer

-- Takes back a win on a server that may not be the primary. Nobody has led with it, so it leaves the history.
-- KEYS: lease, term.
-- ARGV: id, token.
--#include "includes/check_write.lua"
--#include "includes/held.lua"
--#include "includes/term_key.lua"
--#include "includes/terms.lua"

local lease, term_key = unpack(KEYS)
local id, token = unpack(ARGV)

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
local term = read_fields(term_key, {'token', 'holder', 'terms'})
local is_own_lease = holder == id and term.token == token
if holder and not is_own_lease then return held(lease, term_key, holder) end
redis.call('DEL', lease)

local is_own_term = term.holder == id and term.token == token
if is_own_term then
  -- A parked holder counts as one without a term.
  redis.call('HSET', term_key, 'holder', parked_by(id), 'until', '0')
  remove_newest_term(term_key, term.terms, token)
end
if not holder then return {'vacant'} end
return {'released'}

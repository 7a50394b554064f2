-- Makes the group's next token larger than the floor, and asks a leader with a smaller token to resign.
-- KEYS: lease, term.
-- ARGV: the floor; the word 'ephemeral' if a missing record is a new group; the claim of includes/claim.lua.
-- Returns 'recorded'.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/claim.lua"
--#include "includes/held.lua"
--#include "includes/skip_tokens.lua"

local lease, term_key = unpack(KEYS)
local floor, is_ephemeral = unpack(ARGV, 1, #ARGV - 1)
local server = claimed_id(ARGV[#ARGV])

local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
local token, last_holder, recorded = unpack(redis.call('HMGET', term_key, 'token', 'holder', 'floor'))
-- Usually a former leader has only seen its successor's token.
if (tonumber(token) or 0) >= tonumber(floor) then return {'recorded'} end
if (tonumber(recorded) or 0) > tonumber(floor) then floor = recorded end
-- The floor's term may still lead, and `note_loss` could no longer tell that the record lacks it.
if not token and not is_ephemeral then
  redis.call('HSET', term_key, 'lost_at', digits(server_millis()))
  if server then redis.call('HSET', term_key, 'server', server) end
end

if token and holder and holder == last_holder and not is_parked(holder) then
  -- The leader still needs its token to renew during its clean-up. Its release, or the next win, applies the floor.
  redis.call('HSET', term_key, 'floor', floor, 'resign', token)
elseif not token then
  -- The floor may be the token of a lost term. Its leader could neither restore nor offer to a record that has it.
  redis.call('HSET', term_key, 'floor', floor)
else
  skip_tokens(term_key, floor, last_holder)
end
return {'recorded'}

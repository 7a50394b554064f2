-- For a leader that is locked out: asks the standbys whether one of them can connect. leadership/lockout.rs has the steps.
-- KEYS: lease, term.
-- ARGV: token, how long the lockout has lasted (ms), and a key on the cluster node that the leader cannot reach, or ''.
-- Returns 'volunteered' if the leader should make way, or else 'recorded'.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/successor.lua"

local lease, term_key = unpack(KEYS)
local token, lasted, key = ARGV[1], tonumber(ARGV[2]), ARGV[3]

-- An answer about another key is for another thread of the leader, which has this many ms to act on it.
local OLDEST_FOR_OTHER_KEY = 20000

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local now = server_micros()
local current_token, successor, answer = unpack(redis.call('HMGET', term_key, 'token', 'successor', 'volunteer'))
local answered_at, volunteer, reached_key = (answer or ''):match('^(%d+) ([^\n]+)\n?(.*)')
local age = answered_at and (now - answered_at) / 1000
local oldest = reached_key == key and OLDEST_VOLUNTEER_MS or OLDEST_FOR_OTHER_KEY

-- An answer from before this lockout proves nothing.
if not age or age < 0 or age > math.min(lasted, oldest) then
  redis.call('HSET', term_key, 'locked_out', digits(now) .. ' ' .. key)
  return {'recorded'}
end
if age < YOUNGEST_VOLUNTEER_MS or reached_key ~= key then return {'recorded'} end

-- Other standbys may be locked out too, so the volunteer goes first, unless an operator has named a successor.
-- A crontab's record has no token, and gets no successor.
local named_in_term = parse_successor(successor)
if current_token == token and named_in_term ~= token then
  redis.call('HSET', term_key, 'successor', pack_successor(token, volunteer), 'ranked', 1)
end
return {'volunteered'}

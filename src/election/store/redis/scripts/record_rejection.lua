-- Counts the latest term as rejected by a fence, if it has this id and token. records/streak.rs has the format.
-- KEYS: lease, term.
-- ARGV: id, token, cause.
-- Returns 'recorded', or 'ghost' if this is not the latest term.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/streak.lua"

local lease, term_key = unpack(KEYS)
local id, token, cause = unpack(ARGV)

local refused = check_write(term_key)
if refused then return refused end

local term = redis.call('HMGET', term_key, 'token', 'holder', 'since', 'rejected')
-- Rejecting a former leader is what a fence is for.
if term[1] ~= token or term[2] ~= id then return {'ghost'} end

-- Several threads of one term can be rejected at once.
local now = server_micros()
local last = tonumber((term[4] or ''):match('^%d+ %d+ (%d+)') or '')
local is_counted = last and last >= (tonumber(term[3]) or 0) and last <= now
if not is_counted then extend_streak(term_key, 'rejected', now, cause) end
return {'recorded'}

-- Counts the latest term as rejected by a fence, if it has this id and token.
-- KEYS: lease, term.
-- ARGV: id, token, cause.
-- Returns 'recorded', or 'ghost' if this is not the latest term.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/streak.lua"
--#include "includes/term_key.lua"

local lease, term_key = unpack(KEYS)
local id, token, cause = unpack(ARGV)

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local term = read_fields(term_key, {'token', 'holder', 'since', 'rejected'})
-- Rejecting a former leader is what a fence is for.
if term.token ~= token or term.holder ~= id then return {'ghost'} end

-- Several threads of one term can be rejected at once.
local now = server_micros()
local began = tonumber(term.since) or 0
local rejected_at = streak_last(term.rejected)
local is_counted = rejected_at and began <= rejected_at and rejected_at <= now
if not is_counted then extend_streak(term_key, 'rejected', now, cause) end
return {'recorded'}

-- Claims a name for this queue, or joins the claim that it has. It fails on a full server. moves.rs has the rule.
-- KEYS: stored schedules, their due times, their names, declared schedules.
-- It takes the two indexes unused, so that an ACL that lacks them refuses a move before the schedule leaves its old queue.
-- ARGV: name, a random number.
-- Returns the claim and the name's trace in this queue; or nil if an instance declares this name.
--#include "../../../lua/time.lua"

local schedules, declared = KEYS[1], KEYS[4]
local name, seed = ARGV[1], ARGV[2]

if redis.call('HMGET', declared, 'declared:' .. name)[1] then return false end

local claim, trace = unpack(redis.call('HMGET', schedules, 'claim:' .. name, 'trace:' .. name))
claim = claim or digits(server_micros()) .. '-' .. seed
redis.call('HSET', schedules, 'claim:' .. name, claim)
return {claim, trace}

-- Claims a name for this queue, or joins the claim that it has. It fails on a full server. moves.rs has the rule.
-- KEYS: stored schedules, their due times, their names, declared schedules.
-- It takes the two indexes unused, so that an ACL that lacks them refuses a move before the schedule leaves its old queue.
-- ARGV: name, a random number.
-- Returns the claim and the name's trace in this queue; or nil if an instance declares this name.
-- A *claim* says that a client is about to add the schedule here. A *trace* is its progress when it was last moved out.
--#include "fields.lua"

local schedules, declared = KEYS[1], KEYS[4]
local name, seed = ARGV[1], ARGV[2]

local is_declared = redis.call('HMGET', declared, declared_field(name))[1]
if is_declared then return false end

local claim, trace = unpack(redis.call('HMGET', schedules, claim_field(name), trace_field(name)))
claim = claim or new_claim(seed)
redis.call('HSET', schedules, claim_field(name), claim)
return {claim, trace}

-- Adds the leader's token to those of the last leaders that ran the stored schedules, if there are any schedules.
-- KEYS: those of `fence`; then declared schedules, stored schedules.
-- ARGV: those of `fence`.
-- Returns 1.
--#include "../includes/fence.lua"
--#include "fields.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local declared, schedules = KEYS[3], KEYS[4]
local LEADERS_KEPT = 10

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local has_stored = redis.call('HGET', declared, MARKER_FIELD)
if has_stored then add_leader(schedules, fence.token, LEADERS_KEPT) end
return 1

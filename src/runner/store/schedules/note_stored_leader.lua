-- Adds the leader's token to those of the last leaders that ran the stored schedules, if there are any schedules.
-- KEYS: those of `fence`; then declared schedules, stored schedules.
-- ARGV: those of `fence`.
-- Returns 1.
--#include "../includes/fence.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local declared, schedules = KEYS[3], KEYS[4]
local KEPT = 10

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end
if not redis.call('HGET', declared, 'stored') then return 1 end

local tokens = {fence.token}
for token in string.gmatch(redis.call('HGET', schedules, 'leaders') or '', '%d+') do
  if #tokens < KEPT then tokens[#tokens + 1] = token end
end
redis.call('HSET', schedules, 'leaders', table.concat(tokens, ' '))
return 1

-- Finds delayed tasks by the scores that their ids imply, until it has read 512 kB. Each takes a binary search.
-- KEYS: their set.
-- ARGV: the id and the score of each.
-- Returns how many ids it has dealt with, and the id and the member of each that it has found.
--#include "../includes/messages.lua"
--#include "../includes/sets.lua"
--#include "../includes/texts.lua"

local set, count = KEYS[1], math.floor(#ARGV / 2)

-- The documented ACL for cancelling does not have ZCOUNT.
if redis.acl_check_cmd and not redis.acl_check_cmd('ZCOUNT', set, '0', '0') then return {count, {}} end

local found = {}
local bytes_left = LOOK_UP_BUDGET_BYTES
for i = 1, #ARGV, 2 do
  local id, score = ARGV[i], ARGV[i + 1]
  local prefix = delayed_prefix(id)
  local rank, probed = seek(set, score, prefix)
  local member = redis.call('ZRANGE', set, rank, rank)[1] or ''
  if starts_with(member, prefix) then found[#found + 1] = {id, member} end
  bytes_left = bytes_left - probed - #member
  if bytes_left <= 0 then return {math.ceil(i / 2), found} end
end
return {count, found}

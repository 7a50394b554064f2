-- Adds a staged batch to the target, unless it has arrived before.
-- KEYS: those of `fence`; then target, the number of the last batch that arrived.
-- ARGV: those of `fence`, and a seed for ids; then 'tasks', 'retries' or 'dead'; the batch's number; its content.
-- Returns how many items were added.
--#include "../includes/fence.lua"
--#include "add.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local target, receipt = KEYS[3], KEYS[4]
local kind, number, packed = unpack(ARGV, 5, 7)
local seed = ARGV[4]

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local last = redis.call('GET', receipt) or '0'
if tonumber(last) >= tonumber(number) then return 0 end
-- Redis rolls nothing back, so a missing permission must fail before anything is added.
redis.call('SET', receipt, last)
local items = cmsgpack.unpack(packed)
add_items(kind, target, items, seed)
redis.call('SET', receipt, number)
return #items

-- Adds a staged batch to the target, unless it has arrived before.
-- KEYS: target, the number of the last batch that arrived.
-- ARGV: 'tasks', 'retries' or 'dead'; the batch's number; its content.
-- Returns how many items were added.
--#include "../includes/fence.lua"
--#include "add.lua"

local target, receipt = KEYS[1], KEYS[2]
local kind, number, packed = unpack(ARGV, 1, 3)

local last = redis.call('GET', receipt) or '0'
if tonumber(last) >= tonumber(number) then return 0 end
-- Redis rolls nothing back, so a missing permission must fail before anything is added.
redis.call('SET', receipt, last)
local items = cmsgpack.unpack(packed)
add_items(kind, target, items)
redis.call('SET', receipt, number)
return #items

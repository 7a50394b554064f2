-- Enqueues the delayed follow-ups and members that are still in their set. They go the way of any follow-up, and so arrive once.
-- KEYS: those of `fence` and `queue`; then their set.
-- ARGV: those of `fence` and `queue`; then for each, its member, and the follow-up as MessagePack.
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../settle/end.lua"
--#include "follow_ups.lua"
--#include "tags.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local queue = new_queue(slice(KEYS, 3), slice(ARGV, 4, 8))
local set, values = KEYS[#fence.keys + OWN], slice(ARGV, 9)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local endings = open_endings(queue)
local follow_ups = open_follow_ups(queue, endings)
for i = 1, #values, 2 do
  if redis.call('ZSCORE', set, values[i]) then
    local follow_up = cmsgpack.unpack(values[i + 1])
    follow_ups.add({follow_up}, tag_of(follow_up[1]))
    endings.remove_member(set, values[i])
  end
end
endings.commit(follow_ups)

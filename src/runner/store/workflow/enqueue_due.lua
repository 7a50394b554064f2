-- Enqueues the delayed follow-ups and members that are still in their set. They go the way of any follow-up, and so arrive once.
-- KEYS: their set, and the queue's keys.
-- ARGV: for each, its member, and the follow-up as MessagePack.
--#include "../includes/fence.lua"
--#include "../includes/end.lua"

local set = KEYS[1]

for i = 1, #ARGV, 2 do
  if redis.call('ZSCORE', set, ARGV[i]) then
    local follow_up = cmsgpack.unpack(ARGV[i + 1])
    workflow.follow({follow_up}, workflow.tag_of(follow_up[1]))
    remove_member(set, ARGV[i])
  end
end
commit_endings()

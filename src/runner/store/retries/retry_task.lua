-- Makes one failing task due.
-- KEYS: retries, their index.
-- ARGV: the task's id, the channel that notifies the leader, the cursor (empty at first).
-- Returns 1 if it has found the task, 0 if there is none, or the cursor from which to search on.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/retry_member.lua"
--#include "../includes/sets.lua"
--#include "../includes/texts.lua"

local retries, index = KEYS[1], KEYS[2]
local task_id, channel, from = unpack(ARGV, 1, 3)

local prefix = retry_member_prefix(task_id)
local score, found = redis.call('ZSCORE', index, task_id), nil
local now = digits(server_millis())
local function check(member)
  if member and starts_with(member, prefix) then found = member end
end
if score then
  local rank = seek(retries, score, prefix)
  check(redis.call('ZRANGE', retries, rank, rank)[1])
end
if not found then
  local cursor, reached = walk_set(retries, from, BUDGET_ENTRIES, check)
  -- The index lacks tasks with a short backoff, and is wrong about those that an older release has stored or moved.
  local may_follow = cursor
    and (score or redis.call('ZCOUNT', index, reached, '+inf') ~= redis.call('ZCOUNT', retries, reached, '+inf'))
  if not found then return may_follow and cursor or 0 end
end
check_access(retries, 'ZREM')
redis.call('ZADD', retries, 'LT', now, found)
redis.pcall('ZADD', index, 'XX', 'LT', now, task_id)
-- If the user may not publish, the leader finds the task at its next poll.
redis.pcall('PUBLISH', channel, 'retry')
return 1

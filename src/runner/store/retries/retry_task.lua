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
local indexed_score = redis.call('ZSCORE', index, task_id)
local now = digits(server_millis())

local found

-- Sets `found` if this member, which may be nil, starts with the wanted task's id.
local function keep_if_wanted(member)
  if member and starts_with(member, prefix) then found = member end
end

-- Whether a scan that has reached this score has to go on. It does if the index lists the task, but under a wrong score, as
-- it can in an older format. It also does if the index lacks tasks from this score on, such as those with a short
-- backoff.
local function may_follow(score)
  if indexed_score then return true end
  return redis.call('ZCOUNT', index, score, '+inf') ~= redis.call('ZCOUNT', retries, score, '+inf')
end

if indexed_score then
  local rank = seek(retries, indexed_score, prefix)
  keep_if_wanted(redis.call('ZRANGE', retries, rank, rank)[1])
end
if not found then
  local cursor, reached_score = walk_set(retries, from, BUDGET_ENTRIES, keep_if_wanted)
  local can_continue = cursor and may_follow(reached_score)
  if not found and can_continue then return cursor end
end
if not found then return 0 end

check_access(retries, 'ZREM')
redis.call('ZADD', retries, 'LT', now, found)
redis.pcall('ZADD', index, 'XX', 'LT', now, task_id)
-- If the user may not publish, the leader finds the task at its next poll.
redis.pcall('PUBLISH', channel, 'retry')
return 1

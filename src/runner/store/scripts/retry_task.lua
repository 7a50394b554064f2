-- Makes one failing task due.
-- KEYS: retries, their index.
-- ARGV: the task's id, the channel that notifies the leader, the cursor (empty at first).
-- Returns 1 if it has found the task, 0 if there is none, or the cursor from which to search on.
local retries, index, prefix = KEYS[1], KEYS[2], cmsgpack.pack(ARGV[1])
local time, score, found = redis.call('TIME'), redis.call('ZSCORE', index, ARGV[1]), nil
local now = string.format('%.0f', time[1] * 1000 + math.floor(time[2] / 1000))
local function check(member)
  if member and string.sub(member, 1, #prefix) == prefix then found = member end
end
if score then
  local rank = seek(retries, score, prefix)
  check(redis.call('ZRANGE', retries, rank, rank)[1])
end
if not found then
  local cursor, reached = walk_set(retries, ARGV[3], 1000, check)
  -- The index lacks tasks with a short backoff, and is wrong about those that an older release has stored or moved.
  local may_follow = cursor
    and (score or redis.call('ZCOUNT', index, reached, '+inf') ~= redis.call('ZCOUNT', retries, reached, '+inf'))
  if not found then return may_follow and cursor or 0 end
end
redis.call('ZADD', retries, 'LT', now, found)
redis.pcall('ZADD', index, 'XX', 'LT', now, ARGV[1])
-- If the user may not publish, the leader finds the task at its next poll.
redis.pcall('PUBLISH', ARGV[2], 'retry')
return 1

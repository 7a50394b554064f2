-- Adds or changes a stored schedule, and restores whatever it lacks.
-- KEYS: stored schedules, their due times, their names, declared schedules.
-- ARGV: name, timing, missed, message, its score if it restarts, channel, whether a WAIT follows (1 or 0), the time from which it
-- continues the schedule that it replaces (empty for now), whether that one was taken out of a queue (1 or 0), the caller's claim.
-- Returns 'set'; or nil if an instance declares this name, or if the claim is gone (without a claim, the schedule).
-- A WAIT that falls short turns every reply but nil into an error.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/scores.lua"

local schedules, due_index, names, declared = unpack(KEYS, 1, 4)
local name, timing, missed, message = unpack(ARGV, 1, 4)
local first_due, channel, is_awaited = tonumber(ARGV[5]), ARGV[6], ARGV[7] == '1'
local continues_from, was_moved, own_claim = tonumber(ARGV[8]), ARGV[9] == '1', ARGV[10]

local is_declared, is_marked = unpack(redis.call('HMGET', declared, 'declared:' .. name, 'stored'))
if is_declared then return false end

local now = server_millis()
local old_timing, old_missed, old_message, done, version, is_paused, claim = unpack(redis.call('HMGET', schedules,
  'timing:' .. name, 'missed:' .. name, 'message:' .. name, 'done:' .. name, 'declared:' .. name, 'paused:' .. name, 'claim:' .. name))
if own_claim ~= '' and claim ~= own_claim then return false end
if own_claim == '' and not old_timing then return false end
done, version = tonumber(done), tonumber(version)
local old_score, is_listed = tonumber(redis.call('ZSCORE', due_index, name)), redis.call('ZSCORE', names, name)

local score = old_score
local restarts = timing ~= old_timing or not done
-- The old queue may be on a node whose clock is ahead.
local start = was_moved and continues_from or math.min(continues_from or now, now)
if was_moved and not done then
  done, score = start, first_due
elseif restarts then
  -- What the leader has done stays done, unless the clock was set back.
  done, score = math.max(start, math.min(done or now, now)), first_due
elseif not score or done > now then
  -- The index was lost, or the clock was set back. The leader works out what follows.
  score = now
end
if is_paused then score = PAUSED_SCORE end

-- A user who may set schedules need not be allowed to delete. The claim then stays until the schedule is removed.
local function clear_claim()
  if claim then redis.pcall('HDEL', schedules, 'claim:' .. name, 'trace:' .. name) end
end

local has_changed = restarts or missed ~= old_missed or message ~= old_message or not version
if not has_changed and score == old_score and is_listed and is_marked then
  clear_claim()
  -- WAIT covers an earlier attempt only if this connection has written since.
  if is_awaited then check_access(schedules, 'HDEL', 'HSET') end
  return 'set'
end

local earliest = read_score(redis.call('ZRANGE', due_index, 0, 0, 'WITHSCORES')[2] or 'inf')
check_memory(due_index)
redis.call('HSET', declared, 'stored', 1)
redis.call('HSET', schedules, 'timing:' .. name, timing, 'missed:' .. name, missed, 'message:' .. name, message,
  'done:' .. name, digits(done), 'declared:' .. name, digits(math.max(now, (version or 0) + 1)))
redis.call('ZADD', names, 0, name)
redis.call('ZADD', due_index, digits(score), name)
clear_claim()
-- The leader wakes for the earliest score anyway. If the user may not publish, it finds this one at its next poll.
if score < earliest or not is_marked then redis.pcall('PUBLISH', channel, 'set') end
return 'set'

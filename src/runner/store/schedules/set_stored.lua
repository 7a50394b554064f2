-- Adds or changes a stored schedule, and restores whatever it lacks.
-- KEYS: stored schedules, their due times, their names, declared schedules.
-- ARGV: name, timing, missed, message, its score if it restarts, channel, the time from which it continues the schedule
-- that it replaces (empty for now), whether that one was taken out of a queue (1 or 0), the caller's claim.
-- Returns 'set'; or nil if an instance declares this name, or if the claim is gone (without a claim, the schedule).
-- A WAIT that falls short turns every reply but nil into an error.
--
-- A client writes a *claim* on a name before it adds the schedule. A client that adds it to another queue cancels that claim.
-- A schedule that moves to another queue leaves a *trace* of its progress behind, from which its new copy continues.
-- A schedule *restarts* if it is new here or gets another timing. `done` is the time up to which its occurrences are handled.
-- `old` is the schedule as this script has found it, with false or nil for each missing value.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/scores.lua"
--#include "fields.lua"

local schedules, due_index, names, declared = unpack(KEYS, 1, 4)
local name, timing, missed, message = unpack(ARGV, 1, 4)
local first_due, channel = tonumber(ARGV[5]), ARGV[6]
local continues_from, was_moved, own_claim = tonumber(ARGV[7]), ARGV[8] == '1', ARGV[9]

-- Whether the caller still has its claim. A caller without a claim may only change a schedule that exists.
local function may_write(old)
  if own_claim == '' then return old.timing ~= false end
  return old.claim == own_claim
end

-- Whether the schedule starts afresh, because it is new here or gets another timing.
local function restarts(old) return timing ~= old.timing or not old.done end

-- Returns the time after which the occurrences of a restarting schedule count.
-- `continues_from` is where the replaced schedule left off, if there is one. `was_moved` says that it was taken out of a queue.
local function start_time(now)
  if not continues_from then return now end
  -- The old queue may be on a node whose clock is ahead.
  if was_moved then return continues_from end
  return math.min(continues_from, now)
end

-- Returns the time up to which the schedule counts as done after this change.
local function choose_done(old, now)
  if not restarts(old) then return old.done end
  -- A schedule that arrives from another queue brings its progress, and has none here to compare with.
  if was_moved and not old.done then return start_time(now) end

  -- What the leader has done stays done, unless the clock was set back.
  local already_done = math.min(old.done or now, now)
  return math.max(start_time(now), already_done)
end

-- Returns the schedule's score among the due times, which says when the leader looks at it next.
-- `old_score` is its present score, or nil if it has none. `first_due` is its first occurrence after a restart.
local function choose_score(old, old_score, now)
  if old.is_paused then return PAUSED_SCORE end
  if restarts(old) then return first_due end

  local was_index_lost = not old_score
  local was_clock_set_back = old.done > now
  -- The leader then looks at once, and works out the next occurrence.
  if was_index_lost or was_clock_set_back then return now end
  return old_score
end

-- Deletes the claim on the name. A claim means that the schedule has just been added here, so a trace from an earlier move out
-- of this queue is outdated, and goes too.
-- A user who may set schedules need not be allowed to delete. The claim then stays until the schedule is removed.
local function clear_claim(old)
  if old.claim then redis.pcall('HDEL', schedules, claim_field(name), trace_field(name)) end
end

local is_declared, has_marker = unpack(redis.call('HMGET', declared, declared_field(name), MARKER_FIELD))
if is_declared then return false end

local now = server_millis()
local old = read_stored_schedule(schedules, name)
if not may_write(old) then return false end

local old_score = tonumber(redis.call('ZSCORE', due_index, name))
local is_listed = redis.call('ZSCORE', names, name)
local score = choose_score(old, old_score, now)

local has_changed = restarts(old) or missed ~= old.missed or message ~= old.message or score ~= old_score
local is_complete = old.version and is_listed and has_marker
if is_complete and not has_changed then
  clear_claim(old)
  -- WAIT covers an earlier attempt only if this connection has written since.
  pcall(check_access, schedules, 'HDEL', 'HSET')
  return 'set'
end

local earliest = read_score(redis.call('ZRANGE', due_index, 0, 0, 'WITHSCORES')[2] or 'inf')
check_memory(due_index)

redis.call('HSET', declared, MARKER_FIELD, FLAG_SET)
write_stored_schedule(schedules, name, {
  timing = timing,
  missed = missed,
  message = message,
  done = choose_done(old, now),
  version = math.max(now, (old.version or 0) + 1),
})
redis.call('ZADD', names, 0, name)
redis.call('ZADD', due_index, digits(score), name)
clear_claim(old)

-- The leader wakes for the earliest score anyway. If the user may not publish, it finds this one at its next poll.
if score < earliest or not has_marker then redis.pcall('PUBLISH', channel, 'set') end
return 'set'

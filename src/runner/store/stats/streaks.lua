-- The streaks of one task, in the field `streaks:<name>` of a history. streaks.rs has the format. Times are Unix seconds.
-- However long a streak was, it ends once successes outnumber failures by this many.
local MOST_LEAD = 100
-- A success ends a streak, unless it lies between two failures that are this close.
local RELAPSE = 60
-- A key that has not failed for this long makes room for another, or is forgotten.
local KEY_YIELDS_AFTER, KEY_LASTS = 300, 86400

-- The number of entries in a table, and the name of the one whose field is least.
local function find_least(entries, field)
  local count, least = 0, nil
  for name, entry in pairs(entries) do
    count = count + 1
    if not least or entry[field] < entries[least][field] then least = name end
  end
  return count, least
end

local function count_errors(errors)
  local count = 0
  for _, cause in pairs(errors) do count = count + cause[1] end
  return count
end

-- A new cause inherits the count of the rarest one, so that a common cause always gets in.
local function add_errors(known, errors)
  for pattern, cause in pairs(errors) do
    local count, rarest = find_least(known, 1)
    local replaced = (known[pattern] or count < MAX_STREAK_CAUSES) and pattern or rarest
    local before = known[replaced] and known[replaced][1] or 0
    known[replaced] = nil
    known[pattern] = {before + cause[1], cause[2]}
  end
end

-- Returns the streak after further attempts, or nil if there is none. `last_success` is from before them.
local function extend_streak(streak, now, last_success, succeeded, failed, errors)
  last_success = math.max(last_success, streak and streak.last_success or 0)
  if not streak or last_success >= streak.last_failure and now - streak.last_failure > RELAPSE then
    streak = {since = now, failed = 0, succeeded = 0, lead = 0, errors = {}}
  end
  streak.lead = math.min(streak.lead + failed - succeeded, MOST_LEAD)
  if streak.lead <= 0 then return nil end
  streak.failed, streak.succeeded = streak.failed + failed, streak.succeeded + succeeded
  streak.last_success = succeeded > 0 and now or last_success
  if failed > 0 then streak.last_failure = now end
  add_errors(streak.errors, errors)
  return streak
end

-- Any success of a key ends its streak.
local function extend_keys(streaks, now, reported)
  for key, streak in pairs(streaks) do
    if reported[key] == cjson.null or now - streak.last_failure > KEY_LASTS then streaks[key] = nil end
  end
  for key, errors in pairs(reported) do
    if errors ~= cjson.null then
      streaks[key] = extend_streak(streaks[key], now, 0, 0, count_errors(errors), errors)
      local count, oldest = find_least(streaks, 'last_failure')
      if count > MAX_KEY_STREAKS then
        local is_stale = now - streaks[oldest].last_failure > KEY_YIELDS_AFTER
        streaks[is_stale and oldest or select(2, find_least(streaks, 'failed'))] = nil
      end
    end
  end
end

-- `task` has its `name`, its `last_success`, the counts `succeeded`, `runs` and `expired`, and an OutcomeReport in `outcomes`.
local function update_streaks(history, now, task)
  local field, outcomes = 'streaks:' .. task.name, cjson.decode(task.outcomes)
  local stored = redis.call('HGET', history, field)
  local is_valid, streaks = pcall(function()
    local all = stored and cjson.decode(string.match(stored, ' (.*)')) or {keys = {}}
    all.runs = extend_streak(all.runs, now, task.last_success, task.succeeded, count_errors(outcomes.errors), outcomes.errors)
    all.starts = extend_streak(all.starts, now, task.last_success, task.runs, task.expired, {})
    extend_keys(all.keys, now, outcomes.keys)
    return all
  end)
  if is_valid and (streaks.runs or streaks.starts or next(streaks.keys)) then
    redis.call('HSET', history, field, now .. ' ' .. cjson.encode(streaks))
  elseif stored then
    redis.call('HDEL', history, field)
  end
end

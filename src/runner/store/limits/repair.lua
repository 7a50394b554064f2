-- Does one step of the search for permits whose task is gone, and releases them. Go instances end a task
-- without releasing its permits, retry it without recording where it is, and start it without charging its rates.
-- It also moves the strays that have a check to the stream, where they ask for their permits.
-- A *check* is a time at which to verify that a task still exists. Setting it to false in `limits.checks` removes it. A *stray*
-- is a task that a failed script has left outside the stream, and in no limit's waiting line.
-- KEYS: those of `queue`; then retries.
-- ARGV: a seed for ids; then group, the state of an unfinished search (empty at first).
-- Returns the state for the next step, or nil if nothing is left to do for now. If Redis has lost some of the records,
-- it resets the others instead, and returns how many tasks it has moved to the stream.
--#include "../includes/append.lua"
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_member.lua"
--#include "../includes/scores.lua"
--#include "../includes/streams.lua"
--#include "lane_name.lua"
--#include "lane_record.lua"
--#include "line.lua"
--#include "reset.lua"
--#include "rules.lua"
--#include "scores.lua"
--#include "task_record.lua"

local queue = {
  stream = KEYS[1], limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7],
  seed = ARGV[1],
}
local retries, group, saved_search = KEYS[8], ARGV[2], ARGV[3]

local stream = queue_stream(queue.stream, group)
local limits = open_limits(queue)
if is_stranded(queue) then
  local is_empty = redis.call('EXISTS', retries) == 0 and not redis.call('XRANGE', stream.key, stream.start(), '+', 'COUNT', 1)[1]
  local moved = reset_limits(queue, limits, is_empty)
  if moved then return moved end
end

-- The longest time between two checks of a task, in µs.
local LONGEST_PAUSE = 60000000

-- The state of a search:
--   missing    by id, the last known entry of each task that is searched for
--   pass       the number of the present pass; see `passes`
--   rank       the next retry to read, counted from the end
--   after      the entry after which to read the stream
local is_new_search = saved_search == ''
local search = is_new_search and {missing = {}, pass = 1, rank = -1} or cmsgpack.unpack(saved_search)
local missing = search.missing
-- The list of fields of each stray that was found.
local strays = {}
local bytes_left = BUDGET_BYTES
local now = limits.now

-- An entry's age in µs.
local function age_of(entry)
  local added_at_ms = string.match(entry, '%d+')
  return math.abs(now - 1000 * added_at_ms)
end

-- Whether a consumer has this entry, or it still waits in the stream.
local function is_unfinished(entry)
  -- This is its XPENDING row: empty if the entry was never delivered, and missing if it was acknowledged.
  local pending = stream.open(entry)
  if not pending then return false end
  local is_delivered = pending[1] ~= nil
  if is_delivered then return true end

  local stored = redis.call('XRANGE', stream.key, entry, entry)[1]
  if not stored then return false end
  bytes_left = bytes_left - size_of(stored[2])
  return true
end

-- Adds a task to the search. A new entry of it can only come after its last known one.
local function search_for(task)
  missing[task.id] = task.entry
  if not search.after or is_before(task.entry, search.after) then search.after = task.entry end
end

-- Runs a task's check: it is a stray, needs no check, is where its record says, or has to be searched for.
local function check_task(id)
  local task = limits.task(id)
  if task and is_stray(limits, task) then
    local fields = limits.remove(task)
    table.insert(strays, fields)
    bytes_left = bytes_left - size_of(fields)
  elseif not task or is_held_back(task) then
    limits.checks[id] = false
  elseif is_unfinished(task.entry) then
    -- The older the entry, the less often it is checked.
    local pause = math.min(age_of(task.entry) / 2, LONGEST_PAUSE)
    limits.check_after(task, now + pause)
  else
    search_for(task)
  end
end

-- Runs a check that is listed under a lane (one key of a limit). It is for the lane's *holder*: the `latest` task to get a
-- permit, whose entry the lane names. The permit may have changed hands, so the check is put off if that entry is new.
local function check_holder(lane)
  local is_too_early = has_holder(lane) and age_of(lane.entry) < FIRST_CHECK
  if is_too_early then
    limits.checks[lane.name] = limits.first_check
    return
  end
  limits.checks[lane.name] = false
  if has_holder(lane) then check_task(lane.latest) end
end

-- Runs the checks that are due, within the budget. Each is listed under a task's id or a lane's name.
local function run_due_checks()
  local due = redis.call('ZRANGE', queue.checks, '-inf', to_score(now), 'BYSCORE', 'LIMIT', 0, BUDGET_TASKS)
  for _, member in ipairs(due) do
    if is_lane_name(member) then check_holder(limits.lane(member)) else check_task(member) end
    if bytes_left <= 0 then break end
  end
end

-- Searches a part of the retries, and returns whether it has reached the end. It goes backwards, since due tasks leave at the front.
local function scan_retries()
  for _ = 1, BUDGET_TASKS do
    local member, due = unpack(redis.call('ZRANGE', retries, search.rank, search.rank, 'WITHSCORES'))
    if not member then
      -- The next pass starts at the back again.
      search.rank = -1
      return true
    end

    local id = id_in_retry_member(member)
    if missing[id] then
      -- It ran on an instance that does not update the limits. Count its start against its rates, and record its failure.
      missing[id] = nil
      limits.permits.charge(limits.task(id))
      limits.task_failed(id, math.max(read_score(due), now / 1000))
    end

    search.rank = search.rank - 1
    bytes_left = bytes_left - #member
    if bytes_left <= 0 then break end
  end
  return false
end

-- If this entry is unfinished and has a missing task, records it as that task's entry.
local function examine_entry(entry, fields)
  local id, is_ours = stream.task(entry, fields)
  if not (is_ours and missing[id] and stream.open(entry)) then return end
  missing[id] = nil
  local task = limits.task(id)
  task.entry = entry
  limits.check_after(task, now)
end

-- Searches a part of the stream, and returns whether it has reached the end.
local function scan_stream()
  local first_unfinished = stream.start()
  local from = '(' .. search.after
  if is_before(search.after, first_unfinished) then from = first_unfinished end

  local last, has_more = walk_stream('XRANGE', stream.key, from, '+', FIND_BUDGET_ENTRIES, examine_entry)
  search.after = last or search.after
  return not has_more
end

if is_new_search then run_due_checks() end
for id, entry in pairs(missing) do
  local task = limits.admitted_task(id)
  -- A Rust instance has seen it since the last step.
  if not task or task.entry ~= entry then missing[id] = nil end
end

-- A task can move between two steps, so a search looks at both places twice.
local passes = {scan_retries, scan_stream, scan_retries, scan_stream}
while next(missing) and search.pass <= #passes do
  local has_reached_end = passes[search.pass]()
  if not has_reached_end then break end
  search.pass = search.pass + 1
end
local is_search_over = search.pass > #passes

for id in pairs(missing) do
  local task = limits.task(id)
  if is_search_over then
    limits.permits.charge(task)
    limits.task_ended(id)
  else
    -- This keeps other instances from starting the same search.
    limits.check_after(task, now)
  end
end

limits.check_access()
for _, fields in ipairs(strays) do append(queue, next_id(queue), unpack(fields)) end
limits.commit(true)
if not next(missing) then return false end
return is_search_over and '' or cmsgpack.pack(search)

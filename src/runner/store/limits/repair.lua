-- Does one step of the search for permits whose task is gone, and releases them. Go and older releases end a task
-- without releasing its permits, retry it without recording where it is, and start it without charging its rates.
-- It also moves the strays that have a check to the stream, where they ask for their permits.
-- KEYS: those of `queue`; then retries.
-- ARGV: a seed for ids; then group, the state of an unfinished search (empty at first).
-- Returns the state for the next step, or nil if nothing is left to do for now. If Redis has lost some of the records,
-- it resets the others instead, and returns how many tasks it has moved to the stream.
--#include "../includes/append.lua"
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"
--#include "../includes/scores.lua"
--#include "../includes/streams.lua"
--#include "line.lua"
--#include "records.lua"
--#include "reset.lua"
--#include "rules.lua"

local queue = {
  stream = KEYS[1], limits = KEYS[2], lanes = KEYS[3], tasks = KEYS[4], held = KEYS[5], timers = KEYS[6], checks = KEYS[7],
  seed = ARGV[1],
}
local retries, group, saved_search = KEYS[8], ARGV[2], ARGV[3]

local stream, limits = queue_stream(queue.stream, group), open_limits(queue)
if is_stranded(queue) then
  local is_empty = redis.call('EXISTS', retries) == 0 and not redis.call('XRANGE', stream.key, stream.start(), '+', 'COUNT', 1)[1]
  local moved = reset_limits(queue, limits, is_empty)
  if moved then return moved end
end

local now, STEP, LONGEST_PAUSE = limits.now, 500, 60000000
-- `missing` has the last known entry of each task that is searched for.
local search = saved_search ~= '' and cmsgpack.unpack(saved_search) or {missing = {}, pass = 1, rank = -1}
local missing, strays, bytes_left = search.missing, {}, BUDGET_BYTES

local function age_of(entry) return math.abs(now - 1000 * string.match(entry, '%d+')) end

local function check_task(id)
  local task = limits.task(id)
  if task and is_stray(limits, task) then
    local fields = limits.remove(task)
    strays[#strays + 1], bytes_left = fields, bytes_left - size_of(fields)
    return
  end
  if not task or task.fields then
    limits.checks[id] = false
    return
  end
  local pending = stream.open(task.entry)
  local waiting = pending and not pending[1] and redis.call('XRANGE', stream.key, task.entry, task.entry)[1]
  if waiting or pending and pending[1] then
    limits.check_after(task, now + math.min(age_of(task.entry) / 2, LONGEST_PAUSE))
  else
    missing[id] = task.entry
    if not search.after or is_before(task.entry, search.after) then search.after = task.entry end
  end
  bytes_left = bytes_left - size_of(waiting and waiting[2] or {})
end

-- A holder is checked under its lane's name, which stays listed while the permit passes from task to task.
local function check_holder(lane)
  local is_new = lane.entry and age_of(lane.entry) < FIRST_CHECK
  limits.checks[lane.name] = is_new and limits.first_check or false
  if lane.entry and not is_new then check_task(lane.latest) end
end

if saved_search == '' then
  for _, name in ipairs(redis.call('ZRANGE', limits.keys.checks, '-inf', to_score(now), 'BYSCORE', 'LIMIT', 0, STEP)) do
    -- A lane's name has a tab, and an id has none.
    if string.find(name, '\t', 1, true) then check_holder(limits.lane(name)) else check_task(name) end
    if bytes_left <= 0 then break end
  end
end
for id, entry in pairs(missing) do
  local task = limits.task(id)
  -- An instance of this version has seen it since the last step.
  if not task or task.fields or task.entry ~= entry then missing[id] = nil end
end

-- Both return whether they have reached the end. This one goes backwards, since due tasks leave at the front.
local function scan_retries()
  for _ = 1, STEP do
    local member, due = unpack(redis.call('ZRANGE', retries, search.rank, search.rank, 'WITHSCORES'))
    if not member then
      search.rank = -1
      return true
    end
    local is_ours, _, id = pcall(cmsgpack.unpack_one, member)
    if is_ours and missing[id] then
      missing[id] = nil
      limits.start(limits.task(id))
      limits.task_failed(id, math.max(read_score(due), now / 1000))
    end
    search.rank, bytes_left = search.rank - 1, bytes_left - #member
    if bytes_left <= 0 then return false end
  end
end

local function scan_stream()
  local start = stream.start()
  local from = is_before(search.after, start) and start or '(' .. search.after
  local last, has_more = walk_stream('XRANGE', stream.key, from, '+', 4 * STEP, function(entry, fields)
    local id, is_ours = stream.task(entry, fields)
    if is_ours and missing[id] and stream.open(entry) then
      missing[id], limits.task(id).entry = nil, entry
      limits.check_after(limits.task(id), now)
    end
  end)
  search.after = last or search.after
  return not has_more
end

-- A task can move between two steps, so a search looks at both places twice.
local passes = {scan_retries, scan_stream, scan_retries, scan_stream}
while next(missing) and passes[search.pass] and passes[search.pass]() do search.pass = search.pass + 1 end
for id in pairs(missing) do
  if passes[search.pass] then
    -- This keeps other instances from starting the same search.
    limits.check_after(limits.task(id), now)
  else
    limits.start(limits.task(id))
    limits.task_ended(id)
  end
end
limits.check_access()
for _, fields in ipairs(strays) do append(queue, next_id(queue), unpack(fields)) end
limits.commit(true)
if not next(missing) then return false end
return passes[search.pass] and cmsgpack.pack(search) or ''

-- Does one step of the search for a task in one place. It asks that place's index first, and then scans what the index may lack.
-- A stream's index has a *mark*: the entry id up to which it is complete. The retries' index has task ids, under the same scores
-- as the retries. index.rs has the rules. A *row* describes a task in the reply, and row.rs reads it.
-- KEYS for 'queue': stream, its index, retries, their index, and the records of limits, lanes and limited tasks.
-- For 'dead': dead letters, their index. For 'delayed': the set.
-- ARGV: place, group, cursor (empty at first), the task's id, the score that the id implies ('any' if unknown).
-- Returns the next cursor (nil at the end) and the task's row, if it was found.
--#include "../../../lua/time.lua"
--#include "../includes/ids.lua"
--#include "../includes/index.lua"
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../includes/retry_member.lua"
--#include "../includes/scores.lua"
--#include "../includes/streams.lua"
--#include "../includes/sets.lua"
--#include "../includes/texts.lua"
--#include "../limits/records.lua"
--#include "../limits/row.lua"
--#include "../limits/task_record.lua"

local place_key, place_index, retries_key, retries_index, limits_key, lanes_key, tasks_key = unpack(KEYS, 1, 7)
local place, group, from_cursor, wanted, implied_score = unpack(ARGV, 1, 5)

local is_first = from_cursor == ''
-- For each unfinished scan, its position and its end. The end is fixed at first, so that new tasks do not prolong it.
local scans = is_first and {} or cmsgpack.unpack(from_cursor)
local limit = is_first and SHORT_STREAM or FIND_BUDGET_ENTRIES

-- An entry's row, if it has the wanted task and that has not ended. `stream` is from `queue_stream` or `dead_letters`.
local function row_if_wanted(stream, id, fields)
  local task_id, is_ours = stream.task(id, fields)
  if task_id ~= wanted or not is_ours then return nil end
  -- This is nil for an acknowledged entry, the XPENDING row for a pending one, and otherwise an empty table.
  local pending = stream.open(id)
  return pending and entry_row(stream, id, fields, pending)
end

-- Returns the wanted task's row if it is in the entry with the id `likely_entry`, or else in an entry that the index has for it.
local function look_up_entry(stream, index, likely_entry)
  local from, to = index_range_of_task(wanted)
  local candidates = redis.call('ZRANGE', index, from, to, 'BYLEX', 'LIMIT', 0, SEARCH_BUDGET_ENTRIES)
  table.insert(candidates, 1, index_member(wanted, likely_entry))

  for _, member in ipairs(candidates) do
    local id = indexed_entry(member)
    -- The server refuses numbers that are too large for an id.
    local entry = id and redis.pcall('XRANGE', stream.key, id, id)[1]
    local row = entry and row_if_wanted(stream, entry[1], entry[2])
    if row then return row end
  end
end

-- The XRANGE bound at which a scan continues: after the acknowledged entries, the index's `mark` (if any) and `scanned_to`, the
-- previous step's last entry. Also returns whether there is a gap: entries that an earlier step has scanned but not indexed.
local function scan_start(stream, mark, scanned_to)
  local from = stream.start()
  if mark and not is_before(mark, from) then from = '(' .. mark end

  local has_gap = is_before(from, scanned_to)
  if has_gap or from == scanned_to then from = '(' .. scanned_to end
  return from, has_gap
end

-- Adds members to an index and moves its mark. If the user may not write or the server is full, the next search scans their
-- entries again.
local function extend_index(index, scores_and_members, old_mark, new_mark)
  local reply = redis.pcall('ZADD', index, 0, index_mark(new_mark), unpack(scores_and_members))
  local is_written = type(reply) == 'number'
  if is_written and old_mark then redis.pcall('ZREM', index, index_mark(old_mark)) end
end

-- Scans one step of the entries that the index does not cover, and indexes them. Returns the wanted task's row if it is there.
local function scan_stream(stream, index)
  if is_first then scans.stream = {'0-0', newest_id(stream.key)} end
  if not scans.stream then return nil end
  local scanned_to, end_id = unpack(scans.stream)
  local mark = read_mark(index)
  local from, has_gap = scan_start(stream, mark, scanned_to)

  local row
  local unindexed = {}
  local last_id, has_more = walk_stream('XRANGE', stream.key, from, end_id, limit, function(id, fields)
    local task_id = stream.task(id, fields)
    if task_id == wanted and not row then row = row_if_wanted(stream, id, fields) end
    -- A task that has the id of its entry is found without the index.
    if task_id ~= id and stream.open(id) then push_pair(unindexed, '0', index_member(task_id, id)) end
  end)
  if has_more then scans.stream = {last_id, end_id} else scans.stream = nil end

  -- After a gap, a new mark would claim that the entries in the gap are indexed.
  local should_index = last_id and not has_gap and redis.call('XLEN', stream.key) > SHORT_STREAM
  if should_index then extend_index(index, unindexed, mark, last_id) end
  return row
end

-- The row of a sorted set's member with this score and prefix, if there is one. The row's `state` is 'failing' or 'delayed'.
local function look_up_member(state, key, score, prefix)
  local rank = seek(key, score, prefix)
  local member = redis.call('ZRANGE', key, rank, rank)[1]
  if not member or not starts_with(member, prefix) then return nil end
  return member_row(state, key, member)
end

local function score_at(key, rank) return redis.call('ZRANGE', key, rank, rank, 'WITHSCORES')[2] end

-- Scans one step of a sorted set, and returns the row of the first member that `matches`. `state` goes into that row.
-- After the first step, `choose_end_score` tells up to which score further steps go, or returns nil if none is needed.
-- `scans.set` carries the cursor and that score to the next step, and is nil once the scan is over.
local function scan_set(state, key, matches, choose_end_score)
  if is_first then scans.set = {''} end
  if not scans.set then return nil end
  local cursor, end_score = unpack(scans.set)

  local row
  local next_cursor, next_score = walk_set(key, cursor, limit, function(member)
    if not row and matches(member) then row = member_row(state, key, member) end
  end)

  scans.set = nil
  if not next_cursor then return row end
  end_score = end_score or choose_end_score()
  if end_score and read_score(next_score) <= read_score(end_score) then scans.set = {next_cursor, end_score} end
  return row
end

-- Whether the retries and their index differ in number between two scores.
local function index_lacks_retries(from, to)
  return redis.call('ZCOUNT', retries_index, from, to) ~= redis.call('ZCOUNT', retries_key, from, to)
end

-- The score up to which the retries have to be scanned, or nil if their index is complete.
-- `indexed_score` is the wanted task's score in the index, or false. The caller did not find the task at that score.
local function end_of_unindexed_retries(indexed_score)
  -- Retries with a short delay are not indexed, and all of them are due by `soon`.
  local next_second = (math.floor(server_millis() / 1000) + 1) * 1000
  local soon = digits(next_second + SHORT_DELAY)

  -- If the index has a wrong score, a release that keeps no index has moved the task. It can then be anywhere in the set.
  if indexed_score or index_lacks_retries('(' .. soon, '+inf') then return score_at(retries_key, -1) end
  if index_lacks_retries(score_at(retries_key, 0), soon) then return soon end
  return nil
end

-- One function for each place. It returns the task's row if this step finds it.
local find = {}

-- Looks among the tasks that limits hold back, in the stream, and in the retries. One script covers all three, since a task
-- moves back and forth between them.
function find.queue()
  local stream = queue_stream(place_key, group)
  local indexed_score = redis.call('ZSCORE', retries_index, wanted)
  local prefix = retry_member_prefix(wanted)

  local limits = limit_records({limits = limits_key, lanes = lanes_key, tasks = tasks_key})
  local limited = limits.task(wanted)
  if limited and is_held_back(limited) then return limited_row(limits, limited, limits.list_fields(limited)) end

  -- A task that its limits have let into the stream has its entry's id in its record. Most others have the id of their entry.
  local admitted_entry = limited and limited.entry
  local row = look_up_entry(stream, place_index, admitted_entry or wanted)
  if not row and indexed_score then row = look_up_member('failing', retries_key, indexed_score, prefix) end
  if row then return row end

  local function matches(member) return starts_with(member, prefix) end
  local function choose_end_score() return end_of_unindexed_retries(indexed_score) end
  return scan_stream(stream, place_index) or scan_set('failing', retries_key, matches, choose_end_score)
end

function find.dead()
  local dead = dead_letters(place_key, group)
  return look_up_entry(dead, place_index, wanted) or scan_stream(dead, place_index)
end

-- Looks at the score that the task's id implies, and at the score that a requeued dead letter gets. Then it scans the set.
function find.delayed()
  local REQUEUED_SCORE = '0'
  local prefix = delayed_prefix(wanted)
  local is_score_known = implied_score ~= 'any'
  if is_score_known then
    local row = look_up_member('delayed', place_key, implied_score, prefix)
      or look_up_member('delayed', place_key, REQUEUED_SCORE, prefix)
    if row then return row end
  end

  local function matches(member)
    if starts_with(member, prefix) then return true end
    -- Other producers may order and space their JSON differently.
    if not string.find(member, wanted, 1, true) then return false end
    local is_json, task = pcall(cjson.decode, member)
    return is_json and type(task) == 'table' and task.id == wanted
  end

  -- Only a task whose score is unknown can be anywhere in the set.
  local function choose_end_score()
    if is_score_known then return nil end
    return score_at(place_key, -1)
  end
  return scan_set('delayed', place_key, matches, choose_end_score)
end

local row = find[place]()
local next_cursor = next(scans) ~= nil and cmsgpack.pack(scans)
return {next_cursor, {row or nil}}

-- Does one step of the search for a task in one place. index.rs explains the indexes.
-- KEYS for 'queue': stream, its index, retries, their index, and the records of limits, lanes and limited tasks.
-- For 'dead': dead letters, their index. For 'delayed': the set.
-- ARGV: place, group, cursor (empty at first), the task's id, the score that the id implies ('any' if unknown).
-- Returns the next cursor (nil at the end) and the task's row, if it was found.
--#include "../../../lua/time.lua"
--#include "../includes/ids.lua"
--#include "../includes/index.lua"
--#include "../includes/index_member.lua"
--#include "../includes/messages.lua"
--#include "../includes/retry_member.lua"
--#include "../includes/scores.lua"
--#include "../includes/streams.lua"
--#include "../includes/sets.lua"
--#include "../includes/texts.lua"
--#include "../limits/records.lua"
--#include "../limits/row.lua"

local place_key, place_index, retries_key, retries_index, limits_key, lanes_key, tasks_key = unpack(KEYS, 1, 7)
local place, group, from_cursor, wanted, implied_score = unpack(ARGV, 1, 5)

local is_first = from_cursor == ''
-- For each unfinished scan, its position and its end. The end is fixed at first, so that new tasks do not prolong it.
local scans = is_first and {} or cmsgpack.unpack(from_cursor)
local limit = is_first and SHORT_STREAM or 2000

local function row_if_wanted(stream, id, fields)
  local task_id, is_ours = stream.task(id, fields)
  local pending = task_id == wanted and is_ours and stream.open(id)
  return pending and entry_row(stream, id, fields, pending)
end

local function look_up_entry(stream, index, likely)
  local from, to = index_range_of_task(wanted)
  local members = redis.call('ZRANGE', index, from, to, 'BYLEX', 'LIMIT', 0, 100)
  table.insert(members, 1, index_member(wanted, likely or wanted))
  for _, member in ipairs(members) do
    local id = indexed_entry(member)
    -- The server refuses numbers that are too large for an id.
    local entry = id and redis.pcall('XRANGE', stream.key, id, id)[1]
    local row = entry and row_if_wanted(stream, entry[1], entry[2])
    if row then return row end
  end
end

-- Scans the entries after the index's mark, indexes them and advances the mark.
local function scan_stream(stream, index)
  local scan = is_first and {'0-0', newest_id(stream.key)} or scans.stream
  if not scan then return end
  local mark, from = read_mark(index), stream.start()
  if mark and not is_before(mark, from) then from = '(' .. mark end
  -- An earlier step may have been unable to write.
  local has_gap = is_before(from, scan[1])
  if has_gap or from == scan[1] then from = '(' .. scan[1] end
  local found, added = nil, {}
  local last, has_more = walk_stream('XRANGE', stream.key, from, scan[2], limit, function(id, fields)
    local task_id = stream.task(id, fields)
    if task_id == wanted then found = found or row_if_wanted(stream, id, fields) end
    if task_id ~= id and stream.open(id) then added[#added + 1], added[#added + 2] = '0', index_member(task_id, id) end
  end)
  scans.stream = has_more and {last, scan[2]} or nil
  if last and not has_gap and redis.call('XLEN', stream.key) > SHORT_STREAM then
    -- If the user may not write or the server is full, the next search scans these entries again.
    local is_written = type(redis.pcall('ZADD', index, 0, index_mark(last), unpack(added))) == 'number'
    if is_written and mark then redis.pcall('ZREM', index, index_mark(mark)) end
  end
  return found
end

local function look_up_member(state, key, score, prefix)
  local rank = seek(key, score, prefix)
  local member = redis.call('ZRANGE', key, rank, rank)[1]
  return member and starts_with(member, prefix) and member_row(state, key, member)
end

local function score_at(key, rank) return redis.call('ZRANGE', key, rank, rank, 'WITHSCORES')[2] end

-- Scans the first members, and then those up to the score that `scan_to` returns, if any.
local function scan_set(state, key, matches, scan_to)
  local scan, found = is_first and {''} or scans.set, nil
  if not scan then return end
  local cursor, score = walk_set(key, scan[1], limit, function(member)
    found = found or matches(member) and member_row(state, key, member)
  end)
  local to = cursor and (scan[2] or scan_to())
  scans.set = to and read_score(score) <= read_score(to) and {cursor, to} or nil
  return found
end

local find = {}

-- One script covers the stream and the retries, since a task moves back and forth between them.
function find.queue()
  local queue, retries, index, prefix = queue_stream(place_key, group), retries_key, retries_index, retry_member_prefix(wanted)
  local function matches(member) return starts_with(member, prefix) end
  local function lacks_some(from, to)
    return redis.call('ZCOUNT', index, from, to) ~= redis.call('ZCOUNT', retries, from, to)
  end
  local score = redis.call('ZSCORE', index, wanted)
  local function scan_to()
    local soon = digits((math.floor(server_millis() / 1000) + 1) * 1000 + SHORT_DELAY)
    -- A score that has not led to the task shows that another version has moved it.
    if score or lacks_some('(' .. soon, '+inf') then return score_at(retries, -1) end
    return lacks_some(score_at(retries, 0), soon) and soon
  end
  local limits = limit_records({limits = limits_key, lanes = lanes_key, tasks = tasks_key})
  local limited = limits.task(wanted)
  if limited and limited.fields then return limited_row(limits, limited, limits.list_fields(wanted, limited.fields)) end
  return look_up_entry(queue, place_index, limited and limited.entry) or score and look_up_member('failing', retries, score, prefix)
    or scan_stream(queue, place_index) or scan_set('failing', retries, matches, scan_to)
end

function find.dead()
  local dead = dead_letters(place_key, group)
  return look_up_entry(dead, place_index) or scan_stream(dead, place_index)
end

function find.delayed()
  local key, score, prefix = place_key, implied_score, delayed_prefix(wanted)
  local function matches(member)
    if starts_with(member, prefix) then return true end
    -- Other producers may order and space their JSON differently.
    if not string.find(member, wanted, 1, true) then return false end
    local is_json, task = pcall(cjson.decode, member)
    return is_json and type(task) == 'table' and task.id == wanted
  end
  -- A requeued one has the score 0.
  return score ~= 'any' and (look_up_member(place, key, score, prefix) or look_up_member(place, key, '0', prefix))
    or scan_set(place, key, matches, function() return score == 'any' and score_at(key, -1) end)
end

local row = find[place]()
return {next(scans) and cmsgpack.pack(scans) or false, {row or nil}}

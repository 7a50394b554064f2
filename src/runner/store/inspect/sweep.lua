-- Checks one batch of an index, and removes the members whose tasks have moved on or ended.
-- KEYS: those of `fence`; then the stream or sorted set, its index.
-- ARGV: those of `fence`; then 'queue', 'failing' or 'dead'; group; cursor (empty at first).
-- Returns the next cursor (nil at the end) and the number of removed members.
--#include "../includes/emptied.lua"
--#include "../includes/fence.lua"
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"
--#include "../includes/streams.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local key, index = KEYS[3], KEYS[4]
local place, group, cursor = unpack(ARGV, 4, 6)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local stale = {}

-- Checks one batch of the retries' index, and adds to `stale`. Returns the next cursor, which is a rank, or false at the end.
-- The index has task ids, under the same scores as the tasks. Finding one task among those with a score needs ZCOUNT, which a
-- runner's ACL lacks. So an id counts as live while any task has its score.
local function sweep_retries()
  local rank = tonumber(cursor) or 0
  local ids_and_scores = redis.call('ZRANGE', index, rank, rank + BUDGET_TASKS - 1, 'WITHSCORES')
  local is_live = {}
  local bytes_left = BUDGET_BYTES
  for i = 1, #ids_and_scores, 2 do
    local id, score = ids_and_scores[i], ids_and_scores[i + 1]
    if is_live[score] == nil then
      local task = redis.call('ZRANGE', key, score, score, 'BYSCORE', 'LIMIT', 0, 1)[1]
      is_live[score] = task ~= nil
      if task then bytes_left = bytes_left - #task end
    end

    -- A stale member is removed, so it does not count towards the next rank.
    if is_live[score] then rank = rank + 1 else table.insert(stale, id) end
    if bytes_left <= 0 then return tostring(rank) end
  end

  local may_have_more = #ids_and_scores == 2 * BUDGET_TASKS
  return may_have_more and tostring(rank)
end

-- Checks one batch of a stream's index, and adds to `stale`. Returns the next cursor, which is a member, or false at the end.
-- A member names a task and its entry. It is stale if the entry was acknowledged or deleted.
local function sweep_stream(stream)
  -- The *mark* is a special member, which tells up to which entry the index is complete. It goes once those entries have ended.
  drop_passed_mark(stream, index)
  local members = call_or({}, 'ZRANGE', index, '(' .. cursor, '+', 'BYLEX', 'LIMIT', 0, BUDGET_TASKS)
  local bytes_left = BUDGET_BYTES
  for _, member in ipairs(members) do
    -- The mark has no task, and is skipped.
    local id = entry_in_index_member(member)
    if id then
      local entry = stream.open(id) and redis.call('XRANGE', key, id, id)[1]
      if entry then bytes_left = bytes_left - size_of(entry[2]) else table.insert(stale, member) end
    end
    if bytes_left <= 0 then return member end
  end

  local may_have_more = #members == BUDGET_TASKS
  return may_have_more and members[#members]
end

local next_cursor
if place == 'failing' then
  next_cursor = sweep_retries()
elseif place == 'dead' then
  next_cursor = sweep_stream(dead_letters(key, group))
else
  next_cursor = sweep_stream(queue_stream(key, group))
end
if #stale > 0 then redis.call('ZREM', index, unpack(stale)) end
return {next_cursor, #stale}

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

local LIMIT = BUDGET_TASKS
local stale, bytes_left = {}, BUDGET_BYTES
if place == 'failing' then
  -- A runner's ACL has no ZCOUNT to seek with. So a member counts as live while any task has its score.
  local rank, is_live = tonumber(cursor) or 0, {}
  local found = redis.call('ZRANGE', index, rank, rank + LIMIT - 1, 'WITHSCORES')
  for i = 1, #found, 2 do
    local score = found[i + 1]
    if is_live[score] == nil then
      local task = redis.call('ZRANGE', key, score, score, 'BYSCORE', 'LIMIT', 0, 1)[1]
      is_live[score], bytes_left = task ~= nil, bytes_left - #(task or '')
    end
    if is_live[score] then rank = rank + 1 else stale[#stale + 1] = found[i] end
    if bytes_left <= 0 then break end
  end
  cursor = (#found == 2 * LIMIT or bytes_left <= 0) and tostring(rank)
else
  local stream = (place == 'dead' and dead_letters or queue_stream)(key, group)
  drop_passed_mark(stream, index)
  local found = call_or({}, 'ZRANGE', index, '(' .. cursor, '+', 'BYLEX', 'LIMIT', 0, LIMIT)
  for _, member in ipairs(found) do
    local id = entry_in_index_member(member)
    local entry = id and stream.open(id) and redis.call('XRANGE', key, id, id)[1]
    if entry then bytes_left = bytes_left - size_of(entry[2]) elseif id then stale[#stale + 1] = member end
    cursor = member
    if bytes_left <= 0 then break end
  end
  cursor = (#found == LIMIT or bytes_left <= 0) and cursor
end
if #stale > 0 then redis.call('ZREM', index, unpack(stale)) end
return {cursor, #stale}

-- Reading the sorted sets of delayed and failing tasks in bounded steps.
--#include "reads.lua"
--#include "retry_member.lua"

-- Compares bytes, as sorted sets do. Lua's own `<` follows the server's locale.
local function sorts_before(member, prefix)
  for i = 1, #prefix do
    local byte, other = string.byte(member, i) or -1, string.byte(prefix, i)
    if byte ~= other then return byte < other end
  end
  return false
end

-- The rank of the first member that is not before this score and prefix. Any number of members can share a score.
-- Also returns how many bytes it has read.
local function seek(key, score, prefix)
  local low, high = redis.call('ZCOUNT', key, '-inf', '(' .. score), redis.call('ZCOUNT', key, '-inf', score)
  local bytes = 0
  while low < high do
    local middle = math.floor((low + high) / 2)
    local member = redis.call('ZRANGE', key, middle, middle)[1]
    bytes = bytes + #member
    if sorts_before(member, prefix) then low = middle + 1 else high = middle end
  end
  return low, bytes
end

-- Visits at most `limit` members or 1 MiB. Returns the next cursor and its score, or nil at the end. Ranks shift
-- between calls, so a cursor has the next member's score, its position among those with its prefix, and the prefix.
local function walk_set(key, cursor, limit, visit)
  local score, skipped, prefix = string.match(cursor, '^(%S+) (%d+) (.*)$')
  local rank, count, bytes_left = score and seek(key, score, prefix) + skipped or 0, 1, BUDGET_BYTES
  while limit > 0 and bytes_left > 0 do
    local members, bytes = redis.call('ZRANGE', key, rank, rank + math.min(count, limit) - 1), 0
    if #members == 0 then return nil end
    for _, member in ipairs(members) do
      bytes = bytes + #member
      visit(member)
    end
    rank, limit, bytes_left = rank + #members, limit - #members, bytes_left - bytes
    count = next_read_count(count, bytes)
  end
  local next = redis.call('ZRANGE', key, rank, rank, 'WITHSCORES')
  if #next == 0 then return nil end
  score, prefix = next[2], string.sub(next[1], 1, 44)
  return score .. ' ' .. (rank - seek(key, score, prefix)) .. ' ' .. prefix, score
end

-- Like `walk_set`, for a script that removes the members it visits. The cursor starts with how many are left of the initial
-- number, so that new members do not prolong the walk.
local function drain_set(key, cursor, limit, visit)
  local left, at = string.match(cursor == '' and redis.call('ZCARD', key) .. ' ' or cursor, '^(%d+) (.*)$')
  left = tonumber(left)
  at = walk_set(key, at, math.min(left, limit), function(member)
    left = left - 1
    visit(member)
  end)
  -- The members that the cursor would skip are gone.
  return at and left > 0 and left .. ' ' .. string.gsub(at, ' %d+ ', ' 0 ', 1)
end

local function member_row(state, key, member)
  local id, fields, why = '', {'delayed', member}, ''
  if state == 'failing' then id, fields, why = parse_retry_member(member) end
  return {state, {id, fields}, why, redis.call('ZSCORE', key, member)}
end

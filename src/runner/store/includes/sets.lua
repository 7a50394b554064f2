-- Reading the sorted sets of delayed and failing tasks in bounded steps. A *failing* task waits for its next retry.
-- A *cursor* is `<score> <skipped> <prefix>`. It points past the first `skipped` members with that score and prefix.
--#include "lists.lua"
--#include "reads.lua"
--#include "retry_member.lua"

-- Whether a member comes before all that start with this prefix. It compares bytes, as sorted sets do. Lua's own `<` follows the
-- server's locale.
local function sorts_before(member, prefix)
  for i = 1, #prefix do
    local member_byte = string.byte(member, i)
    if not member_byte then return true end
    local prefix_byte = string.byte(prefix, i)
    if member_byte ~= prefix_byte then return member_byte < prefix_byte end
  end
  return false
end

-- The rank of the first member that is not before this score and prefix. It is a binary search, since any number of members can
-- share a score. Also returns how many bytes it has read.
local function seek(key, score, prefix)
  local low = redis.call('ZCOUNT', key, '-inf', '(' .. score)
  local high = redis.call('ZCOUNT', key, '-inf', score)
  local bytes = 0
  while low < high do
    local middle = math.floor((low + high) / 2)
    local member = redis.call('ZRANGE', key, middle, middle)[1]
    bytes = bytes + #member
    if sorts_before(member, prefix) then low = middle + 1 else high = middle end
  end
  return low, bytes
end

-- Returns a cursor for the member at a rank, and that member's score. Nil if there is none.
-- The rank itself would not do as a cursor, since ranks shift between calls.
local function cursor_at_rank(key, rank)
  -- Enough for the id with which a member starts.
  local PREFIX_BYTES = 44

  local member, score = unpack(redis.call('ZRANGE', key, rank, rank, 'WITHSCORES'))
  if not member then return nil end
  local prefix = string.sub(member, 1, PREFIX_BYTES)
  local skipped = rank - seek(key, score, prefix)
  return score .. ' ' .. skipped .. ' ' .. prefix, score
end

-- The rank to which a cursor from `cursor_at_rank` points now. An empty cursor points to the first member.
local function rank_at_cursor(key, cursor)
  local score, skipped, prefix = string.match(cursor, '^(%S+) (%d+) (.*)$')
  if not score then return 0 end
  return seek(key, score, prefix) + tonumber(skipped)
end

-- Visits at most `limit` members or `BUDGET_BYTES`, from a cursor on. Returns the next cursor and its score, or nil at the end.
local function walk_set(key, cursor, limit, visit)
  local rank = rank_at_cursor(key, cursor)
  local read_count = 1
  local bytes_left = BUDGET_BYTES
  while limit > 0 and bytes_left > 0 do
    local members = redis.call('ZRANGE', key, rank, rank + math.min(read_count, limit) - 1)
    if #members == 0 then return nil end
    for _, member in ipairs(members) do visit(member) end

    local bytes = size_of(members)
    rank = rank + #members
    limit = limit - #members
    bytes_left = bytes_left - bytes
    read_count = next_read_count(read_count, bytes)
  end
  return cursor_at_rank(key, rank)
end

-- Visits at most `limit` members or `BUDGET_BYTES`, for a script that then removes them.
-- Returns the next cursor, or nil at the end.
-- Its cursor is empty at first, and then `<left> <cursor of walk_set>`. `left` counts down from the set's initial size, so that
-- new members do not prolong the walk.
local function drain_set(key, cursor, limit, visit)
  if cursor == '' then cursor = redis.call('ZCARD', key) .. ' ' end
  local left, walk_cursor = string.match(cursor, '^(%d+) (.*)$')
  left = tonumber(left)

  walk_cursor = walk_set(key, walk_cursor, math.min(left, limit), function(member)
    left = left - 1
    visit(member)
  end)
  if not walk_cursor or left <= 0 then return nil end

  -- The members that the cursor would skip are gone by the next call.
  local skipping_none = string.gsub(walk_cursor, ' %d+ ', ' 0 ', 1)
  return left .. ' ' .. skipping_none
end

-- The row that inspect/row.rs reads for a 'failing' or 'delayed' task: its state, its id and fields, its error and its score.
local function member_row(state, key, member)
  local score = redis.call('ZSCORE', key, member)
  if state == 'failing' then
    local id, fields, why = parse_retry_member(member)
    return {state, {id, fields}, why, score}
  end
  -- A delayed task has no error. Its id is left empty, since it is in the member's JSON.
  return {state, {'', {'delayed', member}}, '', score}
end

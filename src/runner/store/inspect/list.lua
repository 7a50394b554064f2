-- Reads one step of the tasks in a state.
-- KEYS: the stream or sorted set.
-- ARGV: state, group, cursor (empty at first), most tasks, the length at which a value is cut so that it arrives in time.
-- Returns the next cursor (nil at the end) and the rows.
--#include "../includes/scores.lua"
--#include "../includes/streams.lua"
--#include "../includes/sets.lua"

local key = KEYS[1]
local state, group, cursor, limit, longest = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4]), tonumber(ARGV[5])

-- A cursor starts with the end of the list at the first step, so that new tasks do not prolong it.
local rows, to = {}, nil
if cursor ~= '' then to, cursor = string.match(cursor, '^(%S+) (.*)$') end
if state == 'delayed' or state == 'failing' then
  local score
  to = to or redis.call('ZRANGE', key, -1, -1, 'WITHSCORES')[2]
  cursor, score = walk_set(key, cursor, limit, function(member) rows[#rows + 1] = member_row(state, key, member) end)
  cursor = cursor and read_score(score) <= read_score(to) and cursor
else
  local stream = (state == 'dead' and dead_letters or queue_stream)(key, group)
  -- A pending entry may have been deleted, and can then be newer than all that are left.
  to = to or later_id(newest_id(key), stream.delivered or '0-0')
  local function visit(id, fields, pending)
    local _, is_ours = stream.task(id, fields)
    if is_ours then rows[#rows + 1] = entry_row(stream, id, fields, pending) end
  end
  if state == 'dead' then
    local last, has_more = walk_stream('XREVRANGE', key, cursor == '' and '+' or '(' .. cursor, '-', limit, visit)
    cursor = has_more and last
  else
    cursor = walk_queue(stream, state, cursor, to, limit, visit)
  end
end
for _, row in ipairs(rows) do
  local fields = row[2][2]
  for i, text in ipairs(fields) do fields[i] = string.sub(text, 1, longest) end
end
return {cursor and to .. ' ' .. cursor or false, rows}

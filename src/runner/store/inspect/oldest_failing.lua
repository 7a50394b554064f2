-- Reads one step of the failing tasks, and keeps the oldest of each name. Those that could not start are kept apart.
-- KEYS: retries.
-- ARGV: cursor (empty at first), most tasks, and two texts: how the error of a task that could not start begins, and what
-- else it may contain.
-- Returns the next cursor and the Unix ms at which its task is due (both nil at the end); and for each task that is kept, its
-- name, its id, its error, and whether it has started (1 or 0).
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../includes/sets.lua"

local retries = KEYS[1]
local cursor, limit, unstarted_prefix, unstarted_words = ARGV[1], tonumber(ARGV[2]), ARGV[3], ARGV[4]

-- The id of a task that was delayed has no time.
local function dispatched_at(id) return tonumber(string.match(id, '^(%d+)%-%d+$') or '') or math.huge end

local rows, positions = {}, {}
local next_cursor, next_due = walk_set(retries, cursor, limit, function(member)
  local id, fields, why = unpack_failing(member)
  local name = task_name(value_of(fields, 'payload') or '')
  local is_unstarted = string.sub(why, 1, #unstarted_prefix) == unstarted_prefix or string.find(why, unstarted_words, 1, true)
  local has_started = is_unstarted and 0 or 1

  local key = has_started .. name
  positions[key] = positions[key] or #rows + 1
  local kept = rows[positions[key]]
  if not kept or dispatched_at(id) < dispatched_at(kept[2]) then rows[positions[key]] = {name, id, why, has_started} end
end)
return {next_cursor or false, next_due or false, rows}

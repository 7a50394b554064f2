-- Reads one step of the failing tasks. Of those that could not start, it keeps the oldest of each name. Of the others, it keeps
-- one of each name among the first few, and goes on until it has one of each wanted name.
-- KEYS: retries.
-- ARGV: cursor (empty at first), most tasks, how the error of an unreadable payload begins, what follows the name of an attempt
-- that could not start, and the wanted names as a JSON list.
-- Returns the next cursor (nil at the end); and for each task that is kept, its name, its id, its error, and whether it has
-- started (1 or 0).
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../includes/retry_member.lua"
--#include "../includes/sets.lua"
--#include "../includes/texts.lua"

local retries = KEYS[1]
local cursor, limit, unreadable, could_not_start, json = ARGV[1], tonumber(ARGV[2]), ARGV[3], ARGV[4], ARGV[5]

local wanted, examples_left = {}, cursor == '' and 4 or 0
for _, name in ipairs(cjson.decode(json)) do wanted[name] = true end

-- A handler's own error can have the same words, but only after 'failed: '.
local function is_refusal(why)
  return starts_with(why, unreadable) or starts_with(string.match(why, ', attempt %d+%) (.*)') or '', could_not_start)
end

local rows, positions = {}, {}
local function keep_if_oldest(member)
  local id, fields, why = parse_retry_member(member)
  local name, has_started = task_name(value_of(fields, 'payload') or ''), is_refusal(why) and 0 or 1
  if has_started == 1 then wanted[name] = nil end

  local key = has_started .. name
  positions[key] = positions[key] or #rows + 1
  local kept = rows[positions[key]]
  if not kept or time_in_id(id) < time_in_id(kept[2]) then rows[positions[key]] = {name, id, why, has_started} end
end

local next_cursor = walk_set(retries, cursor, limit, function(member)
  examples_left = examples_left - 1
  -- Searching a member is much quicker than decoding it.
  local may_be_refused = string.find(member, unreadable, 1, true) or string.find(member, could_not_start, 1, true)
  if may_be_refused or examples_left >= 0 or next(wanted) then keep_if_oldest(member) end
end)
return {next_cursor or false, rows}

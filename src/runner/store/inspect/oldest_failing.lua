-- Reads one step of the failing tasks. Of those that could not start, it keeps the oldest of each name. Of the others, it keeps
-- one of each name among the first few, and goes on until it has one of each wanted name.
-- KEYS: retries.
-- ARGV: cursor (empty at first), most tasks, how the error of an unreadable payload begins, what follows the name of an attempt
-- that could not start, and the wanted names as a JSON list.
-- Returns the next cursor (nil at the end); and for each task that is kept, its name, its id, its error, whether it has
-- started (1 or 0), and when it was dispatched in Unix ms (0 if that is unknown).
--#include "../../../lua/time.lua"
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../includes/retry_member.lua"
--#include "../includes/sets.lua"
--#include "../includes/texts.lua"

local retries = KEYS[1]
local cursor, limit, unreadable, could_not_start, json = ARGV[1], tonumber(ARGV[2]), ARGV[3], ARGV[4], ARGV[5]

local wanted = {}
for _, name in ipairs(cjson.decode(json)) do wanted[name] = true end

-- How many more tasks are decoded whatever their error is.
local examples_left = 0
if cursor == '' then examples_left = 4 end

-- Whether the error `why` is a *refusal*: the task could not start. The text `could_not_start` counts only right after
-- `, attempt <n>) `, since a handler's own error can have the same words later in the text.
local function is_refusal(why)
  if starts_with(why, unreadable) then return true end
  local after_attempt = string.match(why, ', attempt %d+%) (.*)') or ''
  return starts_with(after_attempt, could_not_start)
end

local rows = {}
-- The position in `rows` for each kind of task. A kind is a name, and whether the task has started.
local positions = {}

-- Puts a member's task into `rows`, which keeps only the oldest task of each kind: a name, and whether the task has started.
local function keep_if_oldest(member)
  local id, fields, why = parse_retry_member(member)
  local name = task_name(value_of(fields, 'payload') or '')
  local started_flag = 0
  if not is_refusal(why) then
    started_flag = 1
    -- The walk no longer has to look for a started task with this name.
    wanted[name] = nil
  end

  local kind = started_flag .. name
  local at = positions[kind] or #rows + 1
  positions[kind] = at
  local since = tonumber(value_of(fields, 'enqueued') or '') or time_in_id(id)
  if not rows[at] or since < tonumber(rows[at][5]) then rows[at] = {name, id, why, started_flag, digits(since)} end
end

local next_cursor = walk_set(retries, cursor, limit, function(member)
  examples_left = examples_left - 1
  -- Searching a member is much quicker than decoding it.
  local may_be_refused = string.find(member, unreadable, 1, true) or string.find(member, could_not_start, 1, true)
  if may_be_refused or examples_left >= 0 or next(wanted) then keep_if_oldest(member) end
end)
return {next_cursor or false, rows}

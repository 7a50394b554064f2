-- Deletes one batch of the dead letters that are too old or too many, the oldest first.
-- KEYS: those of `fence`; then dead letters, their index.
-- ARGV: those of `fence`; then for how many ms they are kept, and how many are kept.
-- Returns whether there may be more to do, and the deleted letters' task names (empty if unreadable).
--#include "../../../lua/time.lua"
--#include "../includes/fence.lua"
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../includes/streams.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local dead, index = KEYS[3], KEYS[4]
local kept_for, most_kept = tonumber(ARGV[4]), tonumber(ARGV[5])

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local LONGEST_NAME = 100

-- Calls `visit(id, fields)` for one batch of the letters after an id. Returns whether the batch was full.
-- `upper_bound()` returns the end of the range. It is a function because a visit can change that end.
local function scan(after, upper_bound, visit)
  local bytes_left = BUDGET_BYTES
  for _ = 1, BUDGET_TASKS do
    -- One by one, since a whole range could be too large.
    local entry = redis.call('XRANGE', dead, '(' .. after, upper_bound(), 'COUNT', 1)[1]
    if not entry then return false end
    local id, fields = entry[1], entry[2]
    visit(id, fields)

    after = id
    bytes_left = bytes_left - size_of(fields)
    if bytes_left <= 0 then break end
  end
  return true
end

local excess = redis.call('XLEN', dead) - most_kept
local this_second = math.floor(server_millis() / 1000) * 1000
local too_old = digits(math.max(this_second - kept_for, 0))
local letters = dead_letters(dead)
-- For each letter to delete: its id, its task's name and its member of the index.
local ids = {}
local names = {}
local indexed = {}

-- The id up to which letters are deleted: any while there are too many, and then only the old ones.
local function deletion_bound()
  local has_too_many = #ids < excess
  if has_too_many then return '+' end
  return too_old
end

local function plan_deletion(id, fields)
  local json = value_of(fields, 'payload') or value_of(fields, 'delayed') or ''
  local task_id = letters.task(id, fields)
  table.insert(ids, id)
  table.insert(names, string.sub(task_name(json), 1, LONGEST_NAME))
  table.insert(indexed, index_member(task_id, id))
end

local has_more = scan('0-0', deletion_bound, plan_deletion)
if #ids > 0 then
  redis.call('XDEL', dead, unpack(ids))
  redis.pcall('ZREM', index, unpack(indexed))
end
return {has_more and 1 or 0, names}

-- Deletes one batch of the dead letters that are too old or too many, the oldest first. Spared letters are neither
-- deleted nor counted towards the limit.
-- KEYS: those of `fence`; then dead letters, their index.
-- ARGV: those of `fence`; then for how many ms they are kept; how many are kept; whether to spare those of format 1 (1 or
-- 0); the id up to which all are spared; the id up to which spared ones are counted; their number.
-- Returns whether there may be more to do, the deleted letters' task names (empty if unreadable), and the new values of
-- the last three arguments.
--#include "../../../lua/time.lua"
--#include "../includes/fence.lua"
--#include "../includes/index_member.lua"
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../includes/streams.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local dead, index = KEYS[3], KEYS[4]
local kept_for, most_kept, spares, skip_to, counted_to = tonumber(ARGV[4]), tonumber(ARGV[5]), ARGV[6] == '1', ARGV[7], ARGV[8]
local spared = tonumber(ARGV[9])

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

-- Later formats have the field `group` before `error`, or `format` for a delayed task.
local function is_spared(fields)
  if not spares or fields[#fields - 1] ~= 'error' then return false end
  local before = fields[#fields - 3]
  return before == 'attempts' or (fields[1] == 'delayed' and fields[3] ~= 'format' and before ~= 'group')
end

-- Visits at most 500 letters or 1 MB, up to the id that `last` returns. Returns whether the batch was full.
local function scan(after, last, visit)
  local left = BUDGET_BYTES
  for _ = 1, BUDGET_TASKS do
    -- One by one, since a whole range could be too large.
    local entry = redis.call('XRANGE', dead, '(' .. after, last(), 'COUNT', 1)[1]
    if not entry then return false end
    after = entry[1]
    visit(after, entry[2])
    left = left - size_of(entry[2])
    if left <= 0 then break end
  end
  return true
end

local excess = redis.call('XLEN', dead) - most_kept
if spares and excess > spared then
  local has_more = scan(counted_to, function() return '+' end, function(id, fields)
    counted_to = id
    if is_spared(fields) then spared = spared + 1 end
  end)
  if has_more then return {1, {}, skip_to, counted_to, spared} end
end

local too_old = digits(math.max(math.floor(server_millis() / 1000) * 1000 - kept_for, 0))
local ids, tasks, indexed = {}, {}, {}
local has_more = scan(skip_to, function() return #ids < excess - spared and '+' or too_old end, function(id, fields)
  if is_spared(fields) then
    skip_to = id
    return
  end
  local name = task_name(value_of(fields, 'payload') or value_of(fields, 'delayed') or '')
  indexed[#indexed + 1] = index_member(dead_letters(dead).task(id, fields), id)
  ids[#ids + 1], tasks[#tasks + 1] = id, string.sub(name, 1, 100)
end)
if #ids > 0 then
  redis.call('XDEL', dead, unpack(ids))
  redis.pcall('ZREM', index, unpack(indexed))
end
return {has_more and 1 or 0, tasks, skip_to, counted_to, spared}

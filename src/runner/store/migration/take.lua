-- Takes one batch out of the legacy queue. On one server it goes straight to the target, on a cluster to the outbox.
-- KEYS: those of `fence`; then outbox, source, cancelled tasks (only read for 'tasks'), and the target unless this is a
-- cluster.
-- ARGV: those of `fence`, and a seed for ids; then 'tasks', 'retries' or 'dead'; group; the scope ('staged', 'owned' or
-- 'claimed'); whether other groups use the stream (1 or 0); whether to delete acknowledged entries (1 or 0); for how many
-- ms all consumers must have been idle; the reclaim delay in ms.
-- Returns whether there may be more, how many items reached the target, the number and content of a staged batch, and
-- the messages of the cancelled tasks that were dropped, without their payloads.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../includes/retry_field.lua"
--#include "add.lua"
--#include "common.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local outbox, source, cancelled, target = unpack(KEYS, 3, 6)
local kind, group, scope, is_shared, deletes = ARGV[5], ARGV[6], ARGV[7], ARGV[8] == '1', ARGV[9] == '1'
local least_idle, reclaim_delay = tonumber(ARGV[10]), ARGV[11]
local seed = ARGV[4]

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

-- What goes to the target, and the heads of the cancelled tasks' messages.
local items, dropped = {}, {}

-- Adds an entry to `items`, with further fields after its own.
local function add_entry(fields, last_fields)
  local MOST_VALUES = 7000
  -- Lua cannot pass thousands of fields to XADD, so such an entry keeps them packed in one field.
  if #fields > MOST_VALUES then fields = {'payload', to_map(fields).payload or '', 'fields', cmsgpack.pack(fields)} end

  for _, text in ipairs(last_fields) do table.insert(fields, text) end
  table.insert(items, fields)
end

-- Adds an entry's task to `items`, or to `dropped` if it is cancelled. Its deliveries count as attempts. Returns false, and does
-- neither, if the entry is another group's retry.
local function take_task(entry_id, fields, deliveries)
  local task_id, earlier_attempts, retried_by = read_retry_field(fields)
  if task_id then
    if retried_by ~= '' and retried_by ~= group then return false end
    remove_retry_field(fields)
  else
    task_id = entry_id
    earlier_attempts = 0
  end

  if redis.call('ZSCORE', cancelled, task_id) then
    local message = to_map(fields).payload or ''
    table.insert(dropped, head_json(message) or '{}')
  else
    local attempts = digits(earlier_attempts + deliveries)
    add_entry(fields, {'retry', pack_retry_field(task_id, attempts, group)})
  end
  return true
end

-- Takes one batch of the pending entries that have been idle for the reclaim delay. Returns the ids of all of them, and the ids
-- of those whose tasks it has taken.
local function take_abandoned()
  local abandoned, taken = {}, {}
  local bytes = 0
  for _, pending in ipairs(redis.call('XPENDING', source, group, 'IDLE', reclaim_delay, '-', '+', BUDGET_TASKS)) do
    local id, deliveries = pending[1], pending[4]
    table.insert(abandoned, id)

    local entry = redis.call('XRANGE', source, id, id)[1]
    if entry then
      local fields = entry[2]
      bytes = bytes + size_of(fields)
      if take_task(id, fields, deliveries) then table.insert(taken, id) end
    end
    if bytes >= BUDGET_BYTES then break end
  end
  return abandoned, taken
end

-- Returns the group's XINFO and the number of other groups, or nil if its tasks must not be taken now. In the scope 'claimed',
-- it creates the group if the stream has none, and accepts other groups.
local function find_idle_group()
  local is_claimed = scope == 'claimed'
  local info, others = find_group(source, group)
  if not info and others == 0 and is_claimed then
    redis.call('XGROUP', 'CREATE', source, group, '0-0')
    info = find_group(source, group)
  end
  if not info then return nil end

  -- An instance may have started since the survey.
  if others > 0 and not is_claimed then return nil end
  if #active_consumers(source, group, least_idle) > 0 then return nil end
  return info, others
end

-- How many fields the runner has added at the end of a dead letter.
local function count_runner_fields(fields)
  -- `id`, `attempts`, `group` and `error`.
  if owner(fields) then return 4 end
  -- The same without `group`.
  if fields[#fields - 3] == 'attempts' then return 3 end
  -- Only `error`.
  return 1
end

-- Adds a dead letter to `items`, with its old id in the field `migrated`. The letter's first field stays first, and the runner's
-- fields stay last, because they are read by position.
local function take_letter(id, fields)
  local own_values = math.max(#fields - 2 * count_runner_fields(fields), 2)
  local own_fields = slice(fields, 1, own_values)
  local runner_fields = slice(fields, own_values + 1)
  add_entry(own_fields, {'migrated', id, unpack(runner_fields)})
end

-- Each reader fills `items`, and returns whether there may be more and a function that removes them from the source.
-- Redis rolls nothing back, so a reader first tries the removal's commands in a way that changes nothing.
local read = {}

-- Reads abandoned entries, or if there are none, entries that the group has not fetched.
function read.tasks()
  if not is_stream(source) then return end
  local info, others = find_idle_group()
  if not info then return end

  local delivered = info['last-delivered-id']
  check_access(source, 'XACK', 'XDEL')
  redis.call('XGROUP', 'SETID', source, group, delivered)

  local abandoned, taken = take_abandoned()
  local has_more = true
  if #abandoned == 0 then
    has_more = scan(source, delivered, '+', function(id, fields)
      delivered = id
      if take_task(id, fields, 0) then table.insert(taken, id) end
    end)
  end

  local function remove()
    redis.call('XGROUP', 'SETID', source, group, delivered)
    if #abandoned > 0 then redis.call('XACK', source, group, unpack(abandoned)) end
    if deletes and others == 0 and #taken > 0 then redis.call('XDEL', source, unpack(taken)) end
  end
  return has_more, remove
end

-- Reads the first failing tasks. Each item is a member and its score.
function read.retries()
  if redis.call('EXISTS', source) == 0 then return end
  check_access(source, 'ZREM')

  local bytes = 0
  while #items < BUDGET_TASKS and bytes < BUDGET_BYTES do
    local rank = #items
    local member, score = unpack(redis.call('ZRANGE', source, rank, rank, 'WITHSCORES'))
    if not member then break end
    table.insert(items, {member, score})
    bytes = bytes + #member
  end

  local function remove()
    for _, item in ipairs(items) do redis.call('ZREM', source, item[1]) end
  end
  return true, remove
end

-- Reads the group's dead letters after the cursor that the outbox keeps.
function read.dead()
  if not is_stream(source) then return end
  local cursor = redis.call('HGET', outbox, 'cursor') or '0-0'
  check_access(source, 'XDEL')
  redis.call('HSET', outbox, 'cursor', cursor)

  local ids_to_delete = {}
  local has_more = scan(source, cursor, '+', function(id, fields)
    cursor = id
    local written_by = owner(fields)
    if written_by and written_by ~= group then return end

    take_letter(id, fields)
    -- A letter that may belong to another group is only copied.
    if written_by or not is_shared then table.insert(ids_to_delete, id) end
  end)

  local function remove()
    redis.call('HSET', outbox, 'cursor', cursor)
    if #ids_to_delete > 0 then redis.call('XDEL', source, unpack(ids_to_delete)) end
  end
  return has_more, remove
end

local number, batch = unpack(redis.call('HMGET', outbox, 'number', 'batch'))
if batch then return {1, 0, number, batch, {}} end
if scope == 'staged' then return {0, 0, false, false, {}} end
local has_more, remove = read[kind]()
if target then
  add_items(kind, target, items, seed)
elseif #items > 0 then
  -- The clock keeps the numbers growing even if somebody deletes the outbox.
  number = digits(math.max((number or 0) + 1, server_micros()))
  batch = cmsgpack.pack(items)
  redis.call('HSET', outbox, 'number', number, 'batch', batch, 'count', #items)
end
if remove then remove() end
return {has_more and 1 or 0, target and #items or 0, number, batch, dropped}

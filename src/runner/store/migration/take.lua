-- Takes one batch out of the legacy queue, the default of format 1. On one server it goes straight to the target.
-- On a cluster it is *staged* in the outbox, a hash from which the caller delivers it. The *scope* says what may be taken:
-- 'owned' is what clearly belongs to the group, and 'claimed' also what an operator says does. 'staged' takes nothing new, and
-- only returns a batch that is in the outbox already.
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
  -- Only a task that has moved to a new entry has the field `retry`. Its new value keeps the task's id in the target.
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
    -- The reply gets the message without its payload.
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

  -- The caller has checked both, but another process may have started to use the stream since.
  if others > 0 and not is_claimed then return nil end
  if #active_consumers(source, group, least_idle) > 0 then return nil end
  return info, others
end

-- How many fields the runner has added after the task's own when it wrote a dead letter. `fields` has names and values in turn.
local function count_runner_fields(fields)
  -- A letter that names its group, the `owner`, ends with `id`, `attempts`, `group` and `error`.
  if owner(fields) then return 4 end
  -- An older letter ends with `id`, `attempts` and `error`.
  if fields[#fields - 3] == 'attempts' then return 3 end
  -- Any other ends with only `error`.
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

-- Fills `items` with pending entries that have been idle for the reclaim delay, or if there are none, with unfetched entries.
-- Returns whether there may be more, and a function that removes them from the source. Returns nothing if none may be taken.
function read.tasks()
  if not is_stream(source) then return end
  local info, others = find_idle_group()
  if not info then return end

  local delivered = info['last-delivered-id']
  -- These two calls change nothing. They fail now if `remove` would, before the target is written.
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

  -- Moves the group past the entries that were read, and acknowledges the pending ones. Deletes none that other groups may need.
  local function remove()
    redis.call('XGROUP', 'SETID', source, group, delivered)
    if #abandoned > 0 then redis.call('XACK', source, group, unpack(abandoned)) end
    if deletes and others == 0 and #taken > 0 then redis.call('XDEL', source, unpack(taken)) end
  end
  return has_more, remove
end

-- Fills `items` with the first tasks that wait for a retry, each as a member and its score. Returns true, since there may be
-- more, and a function that removes them from the source. Returns nothing once the source is empty.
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

-- Fills `items` with the group's dead letters after the cursor that the outbox keeps. Returns whether there may be more, and a
-- function that stores the new cursor and removes the letters from the source.
function read.dead()
  if not is_stream(source) then return end
  local cursor = redis.call('HGET', outbox, 'cursor') or '0-0'
  -- These two calls move nothing. They fail now if `remove` would, before the target is written.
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

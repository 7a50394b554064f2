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

local items, dropped = {}, {}

-- Lua cannot pass thousands of fields to XADD, so such an entry keeps them packed in one field.
local function add_entry(fields, added)
  if #fields > 7000 then fields = {'payload', to_map(fields).payload or '', 'fields', cmsgpack.pack(fields)} end
  for _, text in ipairs(added) do fields[#fields + 1] = text end
  items[#items + 1] = fields
end

-- Each reader fills `items`, and returns whether there may be more and a function that removes them from the source.
-- Redis rolls nothing back, so a reader first tries the removal's commands in a way that changes nothing.
local read = {}

function read.tasks()
  if not is_stream(source) then return end
  local info, others = find_group(source, group)
  if not info and others == 0 and scope == 'claimed' then
    redis.call('XGROUP', 'CREATE', source, group, '0-0')
    info = find_group(source, group)
  end
  -- An instance may have started since the survey.
  if not info or (others > 0 and scope ~= 'claimed') or #active_consumers(source, group, least_idle) > 0 then return end
  local delivered, ids, bytes = info['last-delivered-id'], {}, 0
  check_access(source, 'XACK', 'XDEL')
  redis.call('XGROUP', 'SETID', source, group, delivered)

  local function add_task(id, fields, deliveries)
    local first_id, attempts, retried_by = read_retry_field(fields)
    if first_id then
      if retried_by ~= '' and retried_by ~= group then return end
      remove_retry_field(fields)
    end
    ids[#ids + 1] = id
    if redis.call('ZSCORE', cancelled, first_id or id) then
      dropped[#dropped + 1] = head_json(to_map(fields).payload or '') or '{}'
      return
    end
    attempts = digits((attempts or 0) + deliveries)
    add_entry(fields, {'retry', pack_retry_field(first_id or id, attempts, group)})
  end

  local abandoned = {}
  for _, pending in ipairs(redis.call('XPENDING', source, group, 'IDLE', reclaim_delay, '-', '+', MAX_ENTRIES)) do
    abandoned[#abandoned + 1] = pending[1]
    local entry = redis.call('XRANGE', source, pending[1], pending[1])[1]
    if entry then
      bytes = bytes + size_of(entry[2])
      add_task(entry[1], entry[2], pending[4])
    end
    if bytes >= MAX_BYTES then break end
  end
  local has_more = #abandoned > 0 or scan(source, delivered, '+', function(id, fields)
    delivered = id
    add_task(id, fields, 0)
  end)
  return has_more, function()
    redis.call('XGROUP', 'SETID', source, group, delivered)
    if #abandoned > 0 then redis.call('XACK', source, group, unpack(abandoned)) end
    if deletes and others == 0 and #ids > 0 then redis.call('XDEL', source, unpack(ids)) end
  end
end

function read.retries()
  if redis.call('EXISTS', source) == 0 then return end
  check_access(source, 'ZREM')
  local bytes = 0
  while #items < MAX_ENTRIES and bytes < MAX_BYTES do
    local item = redis.call('ZRANGE', source, #items, #items, 'WITHSCORES')
    if #item == 0 then break end
    items[#items + 1], bytes = item, bytes + #item[1]
  end
  return true, function()
    for _, item in ipairs(items) do redis.call('ZREM', source, item[1]) end
  end
end

function read.dead()
  if not is_stream(source) then return end
  local cursor, ids = redis.call('HGET', outbox, 'cursor') or '0-0', {}
  check_access(source, 'XDEL')
  redis.call('HSET', outbox, 'cursor', cursor)
  local has_more = scan(source, cursor, '+', function(id, fields)
    local written_by = owner(fields)
    cursor = id
    if written_by and written_by ~= group then return end
    -- A letter that may belong to another group is only copied.
    if written_by or not is_shared then ids[#ids + 1] = id end
    -- The runner's fields stay last, because they are read by position.
    local last = written_by and 8 or fields[#fields - 3] == 'attempts' and 6 or 2
    local added = {'migrated', id}
    for _ = 1, math.min(last, #fields - 2) do table.insert(added, 3, table.remove(fields)) end
    add_entry(fields, added)
  end)
  return has_more, function()
    redis.call('HSET', outbox, 'cursor', cursor)
    if #ids > 0 then redis.call('XDEL', source, unpack(ids)) end
  end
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

-- Moves failed tasks whose next attempt is due back to the stream, the earliest first, until its budget is spent.
-- KEYS: those of `fence`; then retries, stream, the index of each, and the records of limited tasks.
-- ARGV: those of `fence`, and a seed for ids; then for how many ms to look ahead.
-- Returns after how many ms the next one is due, or nil if none is due within that time.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/emptied.lua"
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"
--#include "../includes/reads.lua"
--#include "../includes/retry_member.lua"
--#include "moves.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local retries, ahead = KEYS[3], tonumber(ARGV[5])
local queue = {stream = KEYS[4], retries_index = KEYS[5], index = KEYS[6], tasks = KEYS[7], seed = ARGV[4]}

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

check_access(retries, 'ZREM')
local now = server_millis()
local moves = open_moves(queue)

-- The first `count` members that are due by a time in Unix ms. Further arguments are options of ZRANGE.
local function due_by(time, count, ...)
  -- A migrating cluster slot refuses the set once this script has emptied it. `call_or` then returns the empty list.
  return call_or({}, 'ZRANGE', retries, '-inf', digits(time), 'BYSCORE', 'LIMIT', 0, count, ...)
end

-- Appends a member's task to the stream. Fails if the member is not one of ours, or if the server refuses it.
local function append_task(member)
  local id, fields = unpack_retry_member(member)
  assert(type(id) == 'string')
  moves.add(id, fields)
end

-- Moves these members to the stream. If the server refuses one, this stops and returns the error.
local function move_all(members)
  for i, member in ipairs(members) do
    if not pcall(append_task, member) then
      -- An invalid member must not block the others. It enters the stream as a message, which a worker will find unreadable.
      local added = try_append(queue, next_id(queue), 'payload', member)
      if added.err then
        -- Removes the members that have moved. The empty one keeps the command valid if there are none.
        redis.call('ZREM', retries, '', unpack(members, 1, i - 1))
        return added
      end
    end
  end
  redis.call('ZREM', retries, unpack(members))
end

-- Moves due tasks until none is left or a budget is spent. Returns the script's reply.
local function move_due()
  local read_count = 1
  local tasks_left = BUDGET_TASKS
  local bytes_left = BUDGET_BYTES
  while tasks_left > 0 and bytes_left > 0 do
    local members = due_by(now, math.min(read_count, tasks_left))
    if #members == 0 then
      -- Tasks that are due later are not read: that takes long if they are large.
      local next_due = due_by(now + ahead, 1, 'WITHSCORES')[2]
      return next_due and math.floor(next_due - now)
    end

    local refusal = move_all(members)
    if refusal then return refusal end

    local bytes = size_of(members)
    tasks_left = tasks_left - #members
    bytes_left = bytes_left - bytes
    read_count = next_read_count(read_count, bytes)
  end
  -- A budget is spent, so more tasks may be due right now.
  return 0
end

local reply = move_due()
moves.update_indexes()
return reply

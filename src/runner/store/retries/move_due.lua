-- Moves failed tasks whose next attempt is due back to the stream, the earliest first: until it has moved 500 tasks
-- or 1 MB.
-- KEYS: those of `fence`; then retries, stream, the index of each, and the records of limited tasks.
-- ARGV: those of `fence`, and a seed for ids; then for how many ms to look ahead.
-- Returns after how many ms the next one is due, or nil if none is due within that time.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/emptied.lua"
--#include "../includes/fence.lua"
--#include "../includes/reads.lua"
--#include "../includes/retry_member.lua"
--#include "moves.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local retries, ahead = KEYS[3], tonumber(ARGV[5])
local queue = {stream = KEYS[4], retries_index = KEYS[5], index = KEYS[6], tasks = KEYS[7], seed = ARGV[4]}

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

check_access(retries, 'ZREM')
local now = server_millis()
local function due_by(time, count, ...)
  return call_or({}, 'ZRANGE', retries, '-inf', digits(time), 'BYSCORE', 'LIMIT', 0, count, ...)
end
local moves = open_moves(queue)
local function add(task)
  local id, fields = unpack_retry_member(task)
  assert(type(id) == 'string')
  moves.add(id, fields)
end
local function finish(result)
  moves.update_indexes()
  return result
end
local count, tasks_left, bytes_left = 1, BUDGET_TASKS, BUDGET_BYTES
while tasks_left > 0 and bytes_left > 0 do
  local tasks, bytes = due_by(now, math.min(count, tasks_left)), 0
  if #tasks == 0 then
    -- Tasks that are due later are not read: that takes long if they are large.
    local due = due_by(now + ahead, 1, 'WITHSCORES')[2]
    return finish(due and math.floor(due - now))
  end
  for i, task in ipairs(tasks) do
    -- What somebody else has written here becomes a task that cannot be read, so that it delays no other.
    local added = pcall(add, task) or try_append(queue, next_id(queue), 'payload', task)
    if type(added) == 'table' then
      redis.call('ZREM', retries, '', unpack(tasks, 1, i - 1))
      return finish(added)
    end
    bytes = bytes + #task
  end
  redis.call('ZREM', retries, unpack(tasks))
  tasks_left, bytes_left = tasks_left - #tasks, bytes_left - bytes
  count = next_read_count(count, bytes)
end
return finish(0)

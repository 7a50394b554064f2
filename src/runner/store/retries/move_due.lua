-- Moves failed tasks whose next attempt is due back to the stream, the earliest first: until it has moved 500 tasks
-- or 1 MB.
-- KEYS: those of `fence`; then retries, stream, the index of each, and the records of limited tasks.
-- ARGV: those of `fence`, and a seed for ids; then for how many ms to look ahead.
-- Returns after how many ms the next one is due, or nil if none is due within that time.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/fence.lua"
--#include "../includes/index.lua"
--#include "../limits/moved.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local retries, stream, retries_index, stream_index, limited_tasks = unpack(KEYS, 3, 7)
local ahead = tonumber(ARGV[5])
local queue = {stream = stream, seed = ARGV[4]}

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

check_access(retries, 'ZREM')
local now = server_millis()
local function due_by(time, count, ...)
  return redis.call('ZRANGE', retries, '-inf', digits(time), 'BYSCORE', 'LIMIT', 0, count, ...)
end
local task_ids, moved, is_indexed, has_limited = {}, {}, nil, nil
local function add(task)
  local id, fields = cmsgpack.unpack(task)
  local entry_id = assert(type(id) == 'string') and append(queue, next_id(queue), unpack(fields))
  if has_limited == nil then has_limited = redis.pcall('EXISTS', limited_tasks) == 1 end
  if has_limited then record_entry(limited_tasks, id, entry_id) end
  if is_indexed == nil then is_indexed = redis.pcall('EXISTS', retries_index) == 1 or is_longer(stream, LONG_STREAM) end
  if not is_indexed then return end
  local count = #task_ids + 1
  task_ids[count], moved[2 * count - 1], moved[2 * count] = id, id, entry_id
end
local function finish(result)
  if #task_ids > 0 then redis.pcall('ZREM', retries_index, unpack(task_ids)) end
  index_entries(stream_index, stream, moved)
  return result
end
local count, tasks_left, bytes_left = 1, 500, 1048576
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
  -- Several are read at once only after small ones, since a whole range could be too large.
  count = bytes < 32768 and math.min(2 * count, 16) or 1
end
return finish(0)

-- Moves delayed tasks to a stream, if they are still there and due.
-- KEYS: those of `fence`; then delayed tasks, the stream (that of the dead letters for tasks that cannot be read), the
-- index of the queue's stream, then both keys of the lock of each unique task.
-- ARGV: those of `fence`, and a seed for ids; then seven for each task: 'plain', 'awaited' (if it has a result) or 'dead';
-- the entry; its message, or what is wrong with it; the field `retry`, which has its id; the value of its lock, and for how
-- many ms it lasts; its headers, or nothing.
-- Returns for each task 'moved'; 'duplicate' if another task holds the lock, in which case the entry is dropped unless it is
-- awaited; 'gone' if it was cancelled or moved before, or is not due; or the error with which the server refuses it, in which
-- case it stays.
--#include "../../../lua/time.lua"
--#include "../dead/letters.lua"
--#include "../includes/access.lua"
--#include "../includes/append.lua"
--#include "../includes/emptied.lua"
--#include "../includes/fence.lua"
--#include "../includes/index.lua"
--#include "../includes/lists.lua"
--#include "../includes/retry_field.lua"
--#include "../includes/scores.lua"
--#include "../locks/rules.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local delayed, stream, index = unpack(KEYS, 3, 5)
local queue = {stream = stream, seed = ARGV[4]}
local lock_keys, values = slice(KEYS, 6), slice(ARGV, 5)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

for _, key in ipairs({delayed, stream}) do
  local found, expected = redis.call('TYPE', key).ok, key == delayed and 'zset' or 'stream'
  if found ~= 'none' and found ~= expected then
    return redis.error_reply('WRONGTYPE the key ' .. key .. ' is a ' .. found .. ' and must be a ' .. expected)
  end
end
check_access(delayed, 'ZREM')

local function add(kind, member, message, retry, headers)
  if kind == 'dead' then return try_add_delayed_letter(stream, member, message) end
  if headers == '' then return try_append(queue, next_id(queue), 'payload', message, 'retry', retry) end
  return try_append(queue, next_id(queue), 'payload', message, 'headers', headers, 'retry', retry)
end

local outcomes, moved, next_lock, now = {}, {}, 1, server_micros()
for i = 1, #values, 7 do
  local kind, member, message, retry, value, lasts, headers = unpack(values, i, i + 6)
  local lock, is_own = nil, false
  if value ~= '' then
    lock, is_own = choose_lock(lock_keys[next_lock], lock_keys[next_lock + 1], value)
    if lock == lock_keys[next_lock + 1] then message = with_lock(message, lock) end
    next_lock = next_lock + 2
  end
  local outcome = 'gone'
  local score = call_or(false, 'ZSCORE', delayed, member)
  if score and read_score(score) <= now / 1000000 then
    if value ~= '' and (is_own or not lock) then
      outcome = 'duplicate'
    else
      -- Sets nothing, since there is no such lock. It only shows whether the server would refuse it.
      local added = lock and redis.pcall('SET', lock, value, 'XX', 'PX', lasts)
      if type(added) ~= 'table' then added = add(kind, member, message, retry, headers) end
      if type(added) == 'table' then
        outcome = added
      else
        outcome = 'moved'
        local id = kind ~= 'dead' and id_in_retry_field(retry)
        if id then moved[#moved + 1], moved[#moved + 2] = id, added end
        if lock then redis.call('SET', lock, value, 'NX', 'PX', lasts) end
      end
    end
    if outcome == 'moved' or outcome == 'duplicate' and kind ~= 'awaited' then redis.call('ZREM', delayed, member) end
  end
  outcomes[#outcomes + 1] = outcome
end
index_entries(index, stream, moved)
return outcomes

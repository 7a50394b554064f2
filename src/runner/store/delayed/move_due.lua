-- Moves delayed tasks to a stream, if they are still there and due.
-- KEYS: delayed tasks, the stream (that of the dead letters for tasks that cannot be read), the index of the
-- queue's stream, then both keys of the lock of each unique task.
-- ARGV, seven for each task: 'plain', 'awaited' (if it has a result) or 'dead'; the entry; its message, or what is wrong with
-- it; the field `retry`, which has its id; the value of its lock, and for how many ms it lasts; its headers, or nothing.
-- Returns for each task 'moved'; 'duplicate' if another task holds the lock, in which case the entry is dropped unless it is
-- awaited; 'gone' if it was cancelled or moved before, or is not due; or the error with which the server refuses it, in which
-- case it stays.
--#include "../includes/fence.lua"
--#include "../../../lua/time.lua"
--#include "../includes/index.lua"
--#include "../includes/append.lua"
--#include "../locks/rules.lua"
--#include "../includes/access.lua"

local delayed, stream, index = unpack(KEYS, 1, 3)

for i, expected in ipairs({'zset', 'stream'}) do
  local found = redis.call('TYPE', KEYS[i]).ok
  if found ~= 'none' and found ~= expected then
    return redis.error_reply('WRONGTYPE the key ' .. KEYS[i] .. ' is a ' .. found .. ' and must be a ' .. expected)
  end
end
check_access(delayed, 'ZREM')

local function add(kind, member, message, retry, headers)
  if kind == 'dead' then return redis.pcall('XADD', stream, '*', 'delayed', member, 'format', 2, 'error', message) end
  if headers == '' then return try_append(stream, 'payload', message, 'retry', retry) end
  return try_append(stream, 'payload', message, 'headers', headers, 'retry', retry)
end

local outcomes, moved, next_lock, now = {}, {}, 4, server_micros()
for i = 1, #ARGV, 7 do
  local kind, member, message, retry, value, lasts, headers = unpack(ARGV, i, i + 6)
  local lock, is_own = nil, false
  if value ~= '' then
    lock, is_own = choose_lock(KEYS[next_lock], KEYS[next_lock + 1], value)
    if lock == KEYS[next_lock + 1] then message = with_lock(message, lock) end
    next_lock = next_lock + 2
  end
  local outcome = 'gone'
  local score = redis.call('ZSCORE', delayed, member)
  if score and tonumber(score) <= now / 1000000 then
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
        local id = kind ~= 'dead' and string.match(retry, '^%S+')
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

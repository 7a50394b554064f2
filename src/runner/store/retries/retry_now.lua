-- Makes failed tasks due that wait for their next attempt. Looks at some of them, and is called again for the rest.
-- KEYS: retries, their index.
-- ARGV: the task's name, or nothing for all tasks; the channel that notifies the leader; and where to go on: a time in
-- Unix ms, and how many tasks that are due then to skip. The first call has no time.
-- Returns how many it has made due, and where to go on if there are more.
--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../includes/retry_member.lua"

local retries, index = KEYS[1], KEYS[2]
local name, channel = ARGV[1], ARGV[2]
local cursor_due, skipped = ARGV[3], tonumber(ARGV[4])

check_access(retries, 'ZREM')
local now = digits(server_millis())

-- The rank at which this call starts. The first call starts after the tasks that are due already.
-- A later call starts at the score `cursor_due`, after the `skipped` tasks that earlier calls have left at that score.
local function first_rank()
  if cursor_due == '' then return redis.call('ZCOUNT', retries, '-inf', now) end
  return redis.call('ZCOUNT', retries, '-inf', '(' .. cursor_due) + skipped
end

-- Makes a task due if it has the wanted name, or if no name was given. Returns whether it did so.
local function retry_if_wanted(member)
  local id, fields = parse_retry_member(member)
  local is_wanted = name == '' or task_name(value_of(fields, 'payload') or '') == name
  if not is_wanted then return false end

  redis.call('ZADD', retries, now, member)
  -- Not every task is in the index, and a failure here only makes a search slower.
  redis.pcall('ZADD', index, 'XX', now, id)
  return true
end

local rank = first_rank()
local count = 0
local bytes_left = BUDGET_BYTES
local has_more = true
for _ = 1, BUDGET_ENTRIES do
  local member, due = unpack(redis.call('ZRANGE', retries, rank, rank, 'WITHSCORES'))
  has_more = member ~= nil
  if not member or bytes_left < 0 then break end

  if due ~= cursor_due then
    cursor_due = due
    skipped = 0
  end
  if retry_if_wanted(member) then count = count + 1 else skipped = skipped + 1 end
  rank = rank + 1
  bytes_left = bytes_left - #member
end

-- If the user may not publish, the leader finds the tasks at its next look.
if count > 0 then redis.pcall('PUBLISH', channel, 'retry') end
return {count, has_more and {cursor_due, skipped}}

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
local name, channel, at, skipped = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])

check_access(retries, 'ZREM')
local now = digits(server_millis())
-- Those that are due already come first.
local rank = at == '' and redis.call('ZCOUNT', retries, '-inf', now)
  or redis.call('ZCOUNT', retries, '-inf', '(' .. at) + skipped
local count, left, has_more = 0, BUDGET_BYTES, true
for _ = 1, BUDGET_ENTRIES do
  local task, due = unpack(redis.call('ZRANGE', retries, rank, rank, 'WITHSCORES'))
  has_more = task ~= nil
  if not task or left < 0 then break end
  if due ~= at then at, skipped = due, 0 end
  local id, fields = parse_retry_member(task)
  if name == '' or task_name(value_of(fields, 'payload') or '') == name then
    redis.call('ZADD', retries, now, task)
    redis.pcall('ZADD', index, 'XX', now, id)
    count = count + 1
  else
    skipped = skipped + 1
  end
  rank, left = rank + 1, left - #task
end
-- If the user may not publish, the leader finds the tasks at its next look.
if count > 0 then redis.pcall('PUBLISH', channel, 'retry') end
return {count, has_more and {at, skipped}}

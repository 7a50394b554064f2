-- Postpones the first delayed task if it is due and large, or moves it to the dead letters if it was postponed too
-- often.
-- KEYS: delayed tasks, and the dead letters if any task was postponed too often.
-- ARGV: how many entries to skip, the size in bytes from which on a task is large, for how many µs to postpone it,
-- the error of the dead letter, and the beginnings of the tasks that were postponed too often...
-- Returns the task's size and beginning, and whether it is a dead letter now; or nil if no large task is due.
--#include "../includes/fence.lua"
--#include "../../../lua/time.lua"

local delayed, dead = KEYS[1], KEYS[2]
local skipped, large, postponed_for, why = unpack(ARGV, 1, 4)

local now = server_micros()
local entry, score = unpack(redis.call('ZRANGE', delayed, skipped, skipped, 'WITHSCORES'))
if not entry or tonumber(score) > now / 1000000 or #entry <= tonumber(large) then return nil end
-- Enough to identify the task, since its id comes first.
local beginning = string.sub(entry, 1, 100)
for i = 5, #ARGV do
  if ARGV[i] == beginning then
    local id = redis.pcall('XADD', dead, '*', 'delayed', entry, 'format', 2, 'error', why)
    -- If this is refused, the task is postponed again.
    if type(id) == 'string' then
      redis.call('ZREM', delayed, entry)
      return {#entry, beginning, 1}
    end
  end
end
redis.call('ZADD', delayed, 'XX', string.format('%.6f', (now + postponed_for) / 1000000), entry)
return {#entry, beginning, 0}

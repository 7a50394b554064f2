-- Postpones the first delayed task if it is due and large, or moves it to the dead letters if it was postponed too
-- often.
-- KEYS: those of `fence`; then delayed tasks, and the dead letters if any task was postponed too often.
-- ARGV: those of `fence`; then how many entries to skip, the size in bytes from which on a task is large, for how many µs
-- to postpone it, the error of the dead letter, and the beginnings of the tasks that were postponed too often...
-- Returns the task's size and beginning, and whether it is a dead letter now; or nil if no large task is due.
--#include "../../../lua/time.lua"
--#include "../dead/letters.lua"
--#include "../includes/access.lua"
--#include "../includes/fence.lua"
--#include "../includes/lists.lua"
--#include "../includes/messages.lua"
--#include "../includes/scores.lua"

local fence = {keys = {KEYS[1], KEYS[2]}, kind = ARGV[1], id = ARGV[2], token = ARGV[3]}
local delayed, dead = KEYS[3], KEYS[4]
local skipped, large, postponed_for, why = ARGV[4], tonumber(ARGV[5]), tonumber(ARGV[6]), ARGV[7]
local given_up = slice(ARGV, 8)

if not passes_fence(fence) then return redis.status_reply('NOTLEADER') end

local now = server_micros()
local entry, score = unpack(redis.call('ZRANGE', delayed, skipped, skipped, 'WITHSCORES'))
if not entry or read_score(score) > now / 1000000 or #entry <= large then return nil end

local beginning = beginning_of_delayed(entry)
for i = 1, #given_up do
  if given_up[i] == beginning then
    check_access(delayed, 'ZREM')
    local id = try_add_delayed_letter(dead, entry, why)
    -- If this is refused, the task is postponed again.
    if type(id) == 'string' then
      redis.call('ZREM', delayed, entry)
      return {#entry, beginning, 1}
    end
  end
end
redis.call('ZADD', delayed, 'XX', string.format('%.6f', (now + postponed_for) / 1000000), entry)
return {#entry, beginning, 0}

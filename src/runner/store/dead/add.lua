-- Moves an entry to the dead letters. The server copies it, so that a large entry does not have to be sent.
-- KEYS: stream, dead letters, cancelled tasks, the indexes of the first two, the lock if the task is unique, and the
-- queue's keys.
-- ARGV: group, id, whether to delete the entry from the stream (1 or 0), its number of deliveries and its consumer, which
-- show that nobody else has it, error, what to add to the attempts in its field `retry`, the value of the lock, and
-- the workflow tag if it is known.
-- Returns the id of the dead letter; 'deleted' if the entry is not in the stream; or nil if another instance has taken it
-- over or handled it, or if the task was cancelled, which ends it.
--#include "../../../lua/time.lua"
--#include "../includes/index.lua"
--#include "../limits/opened.lua"
--#include "../workflow/effects.lua"
--#include "../includes/ended.lua"

local stream, dead, cancelled, stream_index, dead_index, lock = unpack(KEYS, 1, 6)
local group, id, deletes, deliveries, consumer, why = ARGV[1], ARGV[2], ARGV[3] == '1', ARGV[4], ARGV[5], ARGV[6]
local added_attempts, lock_value, known_tag = ARGV[7], ARGV[8], ARGV[9]

local pending = redis.call('XPENDING', stream, group, id, id, 1, consumer)[1]
if not pending or pending[4] ~= tonumber(deliveries) then return nil end
local entry = redis.call('XRANGE', stream, id, id)[1]
if not entry then return 'deleted' end
-- Redis rolls nothing back, so the commands that come after the copy are tried first, with an id that no entry has: a
-- missing right fails here.
redis.call('XACK', stream, group, '0-0')
if deletes then redis.call('XDEL', stream, '0-0') end
local fields, first_id, attempts = entry[2], id, tonumber(added_attempts)
-- A task that was tried again has its first id here, and how many attempts it has had before this entry.
if fields[#fields - 1] == 'retry' then
  local task_id, earlier = string.match(fields[#fields], '^(%S+) (%d+) ')
  if task_id then
    first_id, attempts = task_id, attempts + earlier
    fields[#fields], fields[#fields - 1] = nil, nil
    if fields[#fields - 1] == 'counts' then fields[#fields], fields[#fields - 1] = nil, nil end
  end
end
local tag = known_tag ~= '' and known_tag or fields
local function finish()
  finish_ended()
  redis.call('XACK', stream, group, id)
  if deletes then redis.call('XDEL', stream, id) end
  if first_id ~= id then redis.pcall('ZREM', stream_index, first_id .. ' ' .. id) end
  -- In the same step, since a task that is requeued takes its lock again under the same value.
  if lock_value ~= '' and redis.pcall('GET', lock) == lock_value then redis.pcall('DEL', lock) end
end
if redis.call('ZREM', cancelled, first_id) == 1 then
  task_ended(first_id, 'cancelled', tag)
  finish()
  return nil
end
check_limits()
task_ended(first_id, 'dead', tag, why)
workflow.leave_batch(fields)
-- Ours come last, and so replace fields of the same name.
for _, value in ipairs({'id', first_id, 'attempts', digits(attempts), 'group', group, 'error', why}) do
  fields[#fields + 1] = value
end
local moved = redis.call('XADD', dead, '*', unpack(fields))
finish()
index_entries(dead_index, dead, {first_id, moved})
return moved

-- Removes stored schedules and the claims on their names, and with the last one the marker. It works on a full server.
-- A move leaves a trace, and any other removal deletes it.
-- KEYS: stored schedules, their due times, their names, declared schedules.
-- ARGV: the mover's claim (empty unless this is a move), then names (one for a move).
-- Returns how many of them there were; and for a move the trace, which an earlier one may have left.
--
-- A *claim* says that a client is about to add a schedule to a queue. A *trace* keeps the progress of a schedule that moves to
-- another queue. The *marker* is a field among the declared schedules, which says that the queue has stored ones.
--#include "../includes/access.lua"
--#include "../includes/emptied.lua"
--#include "fields.lua"

local schedules, due_index, names, declared = unpack(KEYS, 1, 4)
local mover_claim, first_name = ARGV[1], ARGV[2]
local is_move = mover_claim ~= ''

-- Removes a schedule from all three keys, and cancels the claim on its name. Returns whether any key had the schedule.
local function remove_schedule(name)
  -- `call_or` is `redis.call`, but returns its first argument if a migrating cluster slot refuses a key that was just emptied.
  local was_in_hash = call_or(0, 'HDEL', schedules, fields_of_stored(name)) > 0
  local was_in_due_index = call_or(0, 'ZREM', due_index, name) > 0
  local was_in_names = call_or(0, 'ZREM', names, name) > 0

  call_or(0, 'HDEL', schedules, claim_field(name))
  if not is_move then call_or(0, 'HDEL', schedules, trace_field(name)) end
  return was_in_hash or was_in_due_index or was_in_names
end

check_access(due_index, 'ZREM')
check_access(names, 'ZRANGE')
-- WAIT covers an earlier attempt only if this connection has written since.
pcall(check_access, schedules, 'HDEL', 'HSET')

local trace = false
if is_move then trace = leave_trace(schedules, first_name, mover_claim) end

local removed = 0
for i = 2, #ARGV do
  if remove_schedule(ARGV[i]) then removed = removed + 1 end
end

local is_any_left = call_or({}, 'ZRANGE', due_index, 0, 0)[1]
if not is_any_left then
  redis.call('HDEL', declared, MARKER_FIELD)
  call_or(0, 'HDEL', schedules, LEADERS_FIELD)
end
return {removed, trace}

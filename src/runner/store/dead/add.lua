-- Moves an entry to the dead letters. The server copies it, so that a large entry does not have to be sent.
-- KEYS: dead letters, their index, the lock if the task is known to be unique, and the queue's keys.
-- ARGV: the entry's id, its number of deliveries and its consumer, which show that nobody else has it; its error; what to
-- add to the attempts in its field `retry`; and its workflow tag, if that is known.
-- Returns the id of the dead letter; 'deleted' if the entry is not in the stream; or nil if another instance has taken it
-- over or handled it, or if the task was cancelled, which ends it.
--#include "../../../lua/time.lua"
--#include "../includes/end.lua"
--#include "../includes/index.lua"

local dead, dead_index = KEYS[1], KEYS[2]
local entry_id, deliveries, consumer, why, added_attempts, known_tag = unpack(ARGV, 1, 6)

local pending = redis.call('XPENDING', queue_keys.stream, queue_options.group, entry_id, entry_id, 1, consumer)[1]
if not pending or pending[4] ~= tonumber(deliveries) then return nil end
local entry = redis.call('XRANGE', queue_keys.stream, entry_id, entry_id)[1]
if not entry then return 'deleted' end
local fields, id, attempts = entry[2], entry_id, tonumber(added_attempts)
-- A task that was tried again has its first id here, and how many attempts it has had before this entry.
local first_id, earlier = string.match(fields[#fields - 1] == 'retry' and fields[#fields] or '', '^(%S+) (%d+) ')
if first_id then
  id, attempts, fields[#fields], fields[#fields - 1] = first_id, attempts + earlier, nil, nil
  if fields[#fields - 1] == 'counts' then fields[#fields], fields[#fields - 1] = nil, nil end
end
local tag = known_tag ~= '' and known_tag or workflow.tag_of(fields)
local outcome, letter = is_cancelled(id, tag) and 'cancelled' or 'dead', nil
end_task({id = id, outcome = outcome, detail = why, fields = fields, tag = tag, entry = entry_id, is_deleted = queue_options.deletes})
check_endings()
if outcome == 'dead' then
  workflow.leave_batch(fields)
  -- Ours come last, and so replace fields of the same name.
  for _, value in ipairs({'id', id, 'attempts', digits(attempts), 'group', queue_options.group, 'error', why}) do
    fields[#fields + 1] = value
  end
  letter = redis.call('XADD', dead, '*', unpack(fields))
  index_entries(dead_index, dead, {id, letter})
end
commit_endings()
return letter

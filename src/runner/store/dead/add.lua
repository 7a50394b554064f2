-- Moves an entry to the dead letters. The server copies it, so that a large entry does not have to be sent.
-- KEYS: those of `queue`; then dead letters, their index, the coalescing keys that have dead letters,
-- the lock if the task is known to be unique.
-- ARGV: those of `queue`; then the entry's id, its number of deliveries and its consumer, which show that nobody else has
-- it; its error; what to add to the attempts in its field `retry`; and its workflow tag, if that is known.
-- Returns the id of the dead letter; 'deleted' if the entry is not in the stream; or nil if another instance has taken it
-- over or handled it, or if the task was cancelled, which ends it.
--#include "../../../lua/time.lua"
--#include "../coalesce/dead_keys.lua"
--#include "../includes/index.lua"
--#include "../includes/queue.lua"
--#include "../settle/end.lua"
--#include "../workflow/tags.lua"
--#include "letters.lua"

local queue = new_queue(KEYS, ARGV)
local dead, dead_index = KEYS[OWN], KEYS[OWN + 1]
local dead_keys, lock_keys = open_dead_keys(KEYS[OWN + 2]), {KEYS[OWN + 3]}
local entry_id, deliveries, consumer, why = ARGV[6], tonumber(ARGV[7]), ARGV[8], ARGV[9]
local added_attempts, known_tag = tonumber(ARGV[10]), ARGV[11]

local endings = open_endings(queue, lock_keys, dead_keys)
local pending = redis.call('XPENDING', queue.stream, queue.group, entry_id, entry_id, 1, consumer)[1]
if not pending or pending[4] ~= deliveries then return nil end
local entry = redis.call('XRANGE', queue.stream, entry_id, entry_id)[1]
if not entry then return 'deleted' end
local fields, id, attempts = entry[2], entry_id, added_attempts
-- A task that was tried again has its first id here, and how many attempts it has had before this entry.
local first_id, earlier = string.match(fields[#fields - 1] == 'retry' and fields[#fields] or '', '^(%S+) (%d+) ')
if first_id then
  id, attempts, fields[#fields], fields[#fields - 1] = first_id, attempts + earlier, nil, nil
  if fields[#fields - 1] == 'counts' then fields[#fields], fields[#fields - 1] = nil, nil end
end
local tag = known_tag ~= '' and known_tag or tag_of(fields)
local outcome, letter = endings.is_cancelled(id, tag) and 'cancelled' or 'dead', nil
endings.add({id = id, outcome = outcome, detail = why, fields = fields, tag = tag, run = attempts,
  entry = entry_id, is_deleted = queue.deletes})
endings.check()
if outcome == 'dead' then
  leave_batch(fields)
  -- Ours come last, and so replace fields of the same name.
  for _, value in ipairs({'id', id, 'attempts', digits(attempts), 'group', queue.group, 'error', why}) do
    fields[#fields + 1] = value
  end
  letter = add_letter(dead, fields)
  dead_keys.letter = letter
  index_entries(dead_index, dead, {id, letter})
end
endings.commit()
return letter

-- Moves entries to the dead letters. The server copies them, so that large ones do not have to be sent.
-- KEYS: those of `queue`; then dead letters, their index, the coalescing keys that have dead letters,
-- the lock of each task that is known to be unique.
-- ARGV: those of `queue`; then for each entry: its id, its number of deliveries and its consumer, which show that nobody else
-- has it; its error; what to add to the attempts in its field `retry`; and its workflow tag, if that is known.
-- Returns for each the id of its dead letter; 'deleted' if the entry is not in the stream; or nil if another instance has taken
-- it over or handled it, or if the task was cancelled, which ends it.
--#include "../../../lua/time.lua"
--#include "../coalesce/dead_keys.lua"
--#include "../includes/index.lua"
--#include "../includes/lists.lua"
--#include "../includes/queue.lua"
--#include "../includes/retry_field.lua"
--#include "../settle/end.lua"
--#include "../workflow/tags.lua"
--#include "letters.lua"

local queue = new_queue(KEYS, ARGV)
local dead, dead_index = KEYS[OWN], KEYS[OWN + 1]
local dead_keys, lock_keys = open_dead_keys(KEYS[OWN + 2]), slice(KEYS, OWN + 3)
local values = slice(ARGV, 6)

local endings, outcomes, given_up, is_ended = open_endings(queue, lock_keys, dead_keys), {}, {}, {}

-- Returns the entry's outcome, and its task if that needs a letter.
local function end_entry(entry_id, deliveries, consumer, why, added_attempts, known_tag)
  local pending = redis.call('XPENDING', queue.stream, queue.group, entry_id, entry_id, 1, consumer)[1]
  if not pending or pending[4] ~= tonumber(deliveries) or is_ended[entry_id] then return false end
  local entry = redis.call('XRANGE', queue.stream, entry_id, entry_id)[1]
  if not entry then return 'deleted' end

  local fields, id, attempts = entry[2], entry_id, tonumber(added_attempts)
  -- A task that was tried again has its first id here, and how many attempts it has had before this entry.
  local first_id, earlier = read_retry_field(fields)
  if first_id then
    id, attempts = first_id, attempts + earlier
    remove_retry_field(fields)
    if fields[#fields - 1] == 'counts' then fields[#fields], fields[#fields - 1] = nil, nil end
  end

  local tag = known_tag ~= '' and known_tag or tag_of(fields)
  local task = {id = id, outcome = endings.is_cancelled(id, tag) and 'cancelled' or 'dead', detail = why, fields = fields,
    tag = tag, run = attempts, entry = entry_id, is_deleted = queue.deletes}
  endings.add(task)
  is_ended[entry_id] = true
  return false, task.outcome == 'dead' and task
end

for i = 1, #values, 6 do
  local at = #outcomes + 1
  outcomes[at], given_up[at] = end_entry(unpack(values, i, i + 5))
end
if not next(is_ended) then return outcomes end
endings.check()

local indexed = {}
for at = 1, #outcomes do
  local task = given_up[at]
  if task then
    local fields = task.fields
    leave_batch(fields)
    -- Ours come last, and so replace fields of the same name.
    for _, value in ipairs({'id', task.id, 'attempts', digits(task.run), 'group', queue.group, 'error', task.detail}) do
      fields[#fields + 1] = value
    end
    local letter = add_letter(dead, fields)
    outcomes[at], dead_keys.letters[task.entry] = letter, letter
    push_pair(indexed, task.id, letter)
  end
end
index_entries(dead_index, dead, indexed)
endings.commit()
return outcomes

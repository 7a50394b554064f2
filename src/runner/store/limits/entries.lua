-- The entry of an admitted task. Its first field is the message, its second the permit, and its last is `retry`.
--#include "../includes/append.lua"
--#include "../includes/retry_field.lua"

-- Appends the task `id` with its permit, as the entry with the id `entry`. Returns the id that the entry has got.
-- `fields` is only the message, or a list of fields and values that starts with 'payload' and the message.
local function append_admitted(queue, entry, id, fields, permit)
  -- Indexing a message gives nil, and is quicker than `is_message_only`.
  if not fields[1] then
    return append(queue, entry, 'payload', fields, 'permit', permit, 'retry', first_retry_field(id))
  end
  return append(queue, entry, fields[1], fields[2], 'permit', permit, unpack(fields, 3))
end

-- Whether an entry's list of fields and values has this permit. The fourth item is the value of the second field.
local function has_permit(fields, permit) return fields[4] == permit end

-- A limited task's record in the hash `limit-tasks`, under its id. It has these MessagePack values in a row:
--
--   entry            the id of its present or last entry; false if that is the task's id
--   first_entry      the same for its first entry, which gives its place in a line
--   passed           how many of its lanes it has passed; it has a permit of each
--   has_started      whether its start was charged, which gives back the permits of its rate limits
--   before, after    the ids of its neighbours in a line
--   fields           while it is held back, what its entry will contain
--   lanes            four values with the names of its lanes
--   open_batch       for a coalescing task, its batch while that is open
--   order            for a coalescing task, its order if its id does not give that
--
-- Without the last two, it ends after its last lane. Stored records are read by position.
-- So add a new value after `order` in `decode_task`, and to the condition, the list and the count in `encode_task`. Name it in
-- tests/server/tasks/shortcuts/snapshot.lua too.
--
-- After a hand-over, a task's record still looks held back. Its lane's record then has its entry; see `detach_holder`.
--
-- `fields` has one of three forms: the list of the entry's fields and values; only the message, for a new task without other
-- fields; or their size, if they are *stored apart* in the same hash, under the task's id and a space.
--
-- A *lane* is one key of a limit. A *held-back* task waits outside the stream, in a lane's *line*.
--#include "../includes/lists.lua"
--#include "../includes/retry_field.lua"

-- Larger fields are stored apart, since a record is rewritten whenever a neighbour changes.
local INLINE_BYTES = 1024

-- Whether the task is outside the stream, so that only the limits have it. It stays so until the commit that admits it.
local function is_held_back(task) return task.fields and true or false end

-- The name of the first lane that a task has not passed. A held-back task waits in its line.
local function next_lane(task) return task.lanes[task.passed + 1] end

local function is_message_only(fields) return type(fields) == 'string' end

local function is_stored_apart(fields) return type(fields) == 'number' end

-- The name in the hash under which a task's fields are stored apart.
local function apart_name(id) return id .. ' ' end

-- The pattern with which HSCAN finds the records, and not the fields that are stored apart.
local function record_pattern() return '*[^ ]' end

-- The size in bytes of `fields` in any form.
local function size_of_fields(fields)
  if is_message_only(fields) then return #fields end
  if is_stored_apart(fields) then return fields end
  return size_of(fields)
end

-- Turns a new task's list of fields and values, which starts with its message, into its record's `fields`.
local function stored_fields(id, list)
  -- The list is just 'payload' and the message.
  if #list <= 2 then return list[2] end
  local fields = {unpack(list)}
  -- This field carries the task's id, which may differ from that of its entry.
  push_pair(fields, 'retry', first_retry_field(id))
  return fields
end

-- Turns `fields` in any form into the list for an entry.
local function load_fields(tasks_key, id, fields)
  if is_stored_apart(fields) then fields = cmsgpack.unpack(redis.call('HGET', tasks_key, apart_name(id))) end
  if is_message_only(fields) then return {'payload', fields, 'retry', first_retry_field(id)} end
  return fields
end

local function decode_task(id, stored)
  local entry, first_entry, passed, has_started, before, after, fields, lane_1, lane_2, lane_3, lane_4, open_batch, order =
    cmsgpack.unpack(stored)
  return {
    id = id,
    entry = entry or id,
    first_entry = first_entry or id,
    passed = passed,
    has_started = has_started,
    before = before,
    after = after,
    fields = fields,
    lanes = {lane_1, lane_2, lane_3, lane_4},
    open_batch = open_batch,
    order = order,
  }
end

-- Returns a task's record. If its fields have yet to be stored apart, it also returns those, packed.
local function encode_task(task)
  local fields, apart = task.fields, nil
  if is_held_back(task) and not is_stored_apart(fields) and size_of_fields(fields) > INLINE_BYTES then
    apart = cmsgpack.pack(fields)
    fields = size_of_fields(fields)
  end

  -- The count is explicit, since the values may include nil.
  local lanes = task.lanes
  local last_values, count = lanes, #lanes
  if task.open_batch or task.order then
    last_values = {lanes[1], lanes[2], lanes[3], lanes[4], task.open_batch, task.order}
    count = 6
  end

  local entry = task.entry ~= task.id and task.entry
  local first_entry = task.first_entry ~= task.id and task.first_entry
  local record = cmsgpack.pack(entry, first_entry, task.passed, task.has_started, task.before, task.after, fields,
    unpack(last_values, 1, count))
  return record, apart
end

-- The functions below work on a stored record, without the cost of a table.

-- The record of a new task that has the permit of its only lane.
local function encode_new_admitted(lane) return cmsgpack.pack(false, false, 1, nil, nil, nil, nil, lane) end

-- The record of a new task that is held back, and has no permit and no neighbour. `entry` is false if that is its id.
-- The last arguments are its lanes.
local function encode_new_held_back(entry, fields, ...) return cmsgpack.pack(entry, entry, 0, nil, nil, nil, fields, ...) end

-- Returns a record's `fields`, whether it has several lanes, and its `after`. Nil for a missing record.
local function read_waiting_task(stored)
  if not stored then return nil end
  local _, _, _, _, _, after, fields, _, second_lane = cmsgpack.unpack(stored)
  return fields, second_lane ~= nil, after
end

-- The id of a task's entry, which is its record's first value. If that is false or the record is missing, it is the task's id.
local function entry_in_task(id, stored)
  local entry = cmsgpack.unpack(stored or '')
  return entry or id
end

-- The record with another `entry`, which is its first value.
local function with_entry(stored, entry)
  local old_entry_bytes = cmsgpack.unpack_one(stored)
  return cmsgpack.pack(entry) .. string.sub(stored, old_entry_bytes + 1)
end

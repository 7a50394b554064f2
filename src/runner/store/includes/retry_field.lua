-- An entry's field `retry`, with which a task keeps its id in a new entry. It is the last field, and its value is
-- `<task id> <attempts> <group>`. The attempts are those before this entry. The group is the one that has retried the task, and
-- is empty for a task that has not run yet. `fields` is an entry's list of names and values in turn.
-- Other files may name the field, but only this one builds or parses its value.

local function pack_retry_field(id, attempts, group) return id .. ' ' .. attempts .. ' ' .. group end

-- The value of `retry` for a task that has not run yet: no attempts, and an empty group.
local function first_retry_field(id) return id .. ' 0 ' end

-- Whether an entry's fields end with the value for a task that has not run yet.
local function has_first_retry_field(fields, id) return fields[#fields] == first_retry_field(id) end

-- Returns the task's id, its attempts as text, and the group. Nil unless an entry's fields end with a valid `retry`.
local function read_retry_field(fields)
  if fields[#fields - 1] ~= 'retry' then return nil end
  return string.match(fields[#fields], '^(%S+) (%d+) (.*)$')
end

-- The task's id in a value. Nil if the value is nil or empty.
local function id_in_retry_field(value) return string.match(value or '', '^%S+') end

-- Whether an id follows from that of a parent or a batch; see model/follow_up_ids.rs. It has no time, and a repeat has it too.
local function is_derived_id(id) return string.sub(id, 1, 5) == 'then-' end

-- The attempts in a value, as text. '0' if the value is missing or invalid.
local function attempts_in_retry_field(value) return string.match(value or '', '^%S+ (%d+)') or '0' end

-- Adds the field to an entry's fields. No other field may follow it.
local function add_retry_field(fields, value)
  table.insert(fields, 'retry')
  table.insert(fields, value)
end

-- Removes the name and the value of `retry` from the end of an entry's fields. The caller has checked that it is there.
local function remove_retry_field(fields)
  table.remove(fields)
  table.remove(fields)
end

-- A *draft* is a copy in memory of a hash whose fields have a kind and a name. It collects changes, so that a few commands can
-- write them all. `draft.values[kind][name]` is a field's value, including those changes.
--#include "../../../lua/time.lua"
--#include "../includes/lists.lua"
--#include "fields.lua"

-- Gives `values` an empty table for a kind, and returns that table.
-- It is the `__index` metamethod of `values`, so it runs when a missing kind is first read.
local function add_kind(values, kind)
  values[kind] = {}
  return values[kind]
end

-- Turns a reply of HGETALL into `values[kind][name]`. A kind without fields reads as an empty table.
local function group_by_kind(reply)
  local values = setmetatable({}, {__index = add_kind})
  for i = 1, #reply, 2 do
    local kind, name = split_field(reply[i])
    if kind then values[kind][name] = reply[i + 1] end
  end
  return values
end

-- Returns a draft without changes. The caller sets its `values` once it has read them.
local function new_draft(key) return {key = key, to_set = {}, to_delete = {}} end

-- Sets a field in a draft, or deletes it if the value is nil. Returns whether that is a change.
local function put(draft, kind, name, value)
  if type(value) == 'number' then value = digits(value) end
  local by_name = draft.values[kind]
  if by_name[name] == value then return false end

  by_name[name] = value
  if value then
    push_pair(draft.to_set, join_field(kind, name), value)
  else
    table.insert(draft.to_delete, join_field(kind, name))
  end
  return true
end

-- Whether a draft has changes that are not in Redis yet.
local function has_changes(draft) return #draft.to_set > 0 or #draft.to_delete > 0 end

-- Writes a draft's changes to Redis. The deletions come last, so a caller must not set a field that it has just deleted.
local function write_changes(draft)
  call_in_parts('HSET', draft.key, draft.to_set)
  call_in_parts('HDEL', draft.key, draft.to_delete)
  draft.to_set = {}
  draft.to_delete = {}
end

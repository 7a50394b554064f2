-- The layout of the hash that says which instance declares which schedules. A schedule's *definition* is the list
-- `[timing, missed, message]`, and a *set* has all the schedules that one instance declares.
--
--   instance:<id>     `<started at> <last declared at> <the SHA-1 of its set, or 'stopped'>`, with times in Unix ms
--   set:<SHA-1>       a set as JSON: `{name: definition}`
--   written:<name>    marks a schedule that exists, retired or not. Nothing reads its value.
--   applied:          a note on when the declarations were last applied, as JSON:
--                       at       that time in Unix µs
--                       ranking  the SHA-1s of the sets that counted, the winning one first
--                       sample   the name of one declared schedule, or empty
--                       ids      the instances that have a declaration
--                       summary  a digest of their states
--#include "../includes/access.lua"
--#include "drafts.lua"

local APPLIED_FIELD = 'applied:'
local STOPPED = 'stopped'

-- Every instance declares once a minute, so a live one's declaration is at most this old.
local RECENT_MS = 75000
-- For how long the hash outlasts a write.
local DECLARATIONS_LAST_MS = 90000000

local function instance_field(id) return 'instance:' .. id end

-- Whether a time is at most `limit` ms before or after `now`. The time may be text, and counts as long ago if it is missing.
local function is_within(limit, time, now)
  local age = now - (tonumber(time) or 0)
  return math.abs(age) <= limit
end

-- Returns a JSON object or list as a table, or nil if the text is missing or anything else.
local function decode_table(json)
  if not json then return nil end
  local is_valid, value = pcall(cjson.decode, json)
  if is_valid and type(value) == 'table' then return value end
  return nil
end

-- Parses the value of a field `instance`. Returns nil if it is missing or malformed.
local function parse_declaration(value)
  local started_at, declared_at, set = string.match(value or '', '^(%d+) (%d+) (%w+)$')
  if not set then return nil end
  return {started_at = tonumber(started_at), declared_at = declared_at, set = set}
end

-- Returns the value of a field `instance`.
local function pack_declaration(declaration)
  return string.format('%.0f %.0f %s', declaration.started_at, declaration.declared_at, declaration.set)
end

-- Decodes about `bytes` of a set's JSON, starting at the position `from`, or at the first schedule if that is nil.
-- Returns the definitions by name, and the position of the next part unless this was the last.
local function decode_set_part(json, from, bytes)
  from = from or #'{' + 1
  -- Quotes within a string are escaped, so this is the end of a message and the start of the next name.
  local boundary = string.find(json, '}"],"', from + bytes, true)
  if not boundary then
    local rest = string.sub(json, from, #json - #'}')
    return decode_table('{' .. rest .. '}') or {}, nil
  end

  local comma_at = boundary + #'}"]'
  local part = string.sub(json, from, comma_at - 1)
  return decode_table('{' .. part .. '}') or {}, comma_at + 1
end

-- Gives a schedule this definition in `schedules`, a draft that is saved later. If it is new or gets another timing, it starts
-- afresh from `now`. Otherwise it keeps the occurrences that it has missed. Returns whether it starts afresh.
local function put_definition(schedules, name, definition, now)
  local timing, missed, message = unpack(definition)
  -- `put` returns whether the value has changed. `done` is the time up to which occurrences are handled.
  local has_new_timing = put(schedules, 'timing', name, timing)
  local restarts = has_new_timing or not schedules.values.done[name]
  if restarts then put(schedules, 'done', name, now) end

  put(schedules, 'missed', name, missed)
  put(schedules, 'message', name, message)
  return restarts
end

-- Writes the changes in the drafts of both hashes, if there are any.
local function save_drafts(schedules, declarations)
  -- Redis rolls nothing back, so a missing permission to delete must fail before the first write, whichever hash gets that.
  if has_changes(schedules) then
    check_access(schedules.key, 'HDEL')
  elseif has_changes(declarations) then
    check_access(declarations.key, 'HDEL')
  else
    return
  end

  write_changes(schedules)
  write_changes(declarations)
  -- Once the group is gone, nothing else would delete the hash. The election reports it if PEXPIRE is not allowed.
  redis.pcall('PEXPIRE', declarations.key, DECLARATIONS_LAST_MS)
end

-- Reads one step of the dead letters from one id to another.
-- KEYS: dead letters.
-- ARGV: XRANGE or XREVRANGE, the ids to begin and to end with, most letters, the length at which a value is cut so that it
-- arrives in time, whether to leave out large payloads (1 or 0), the group whose errors are counted (or ''), and any number of
-- known task names. Of the letters with such a name, the caller needs only the last one of each group.
-- Returns the stream's length, whether the range may have more letters (1 or 0), the letters, and the name and the error of each
-- omitted letter of the counted group.
--#include "../includes/messages.lua"
--#include "../includes/streams.lua"

local dead = KEYS[1]
local command, first, last, most, longest = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4]), tonumber(ARGV[5])
local omits_payloads, counted_group = ARGV[6] == '1', ARGV[7]
local known_names = {}
for i = 8, #ARGV do known_names[ARGV[i]] = true end

local LARGE_MESSAGE_BYTES = 1000
local ERROR_END_BYTES = 500
-- For each of a letter's fields that can hold a task's JSON, where that JSON has the task's name.
local NAME_FIELDS = {payload = 'task_name', delayed = 'task'}

-- Cuts a letter's long values, after leaving out a large payload if the caller has asked for that.
local function shorten(fields)
  for i = 1, #fields do
    if omits_payloads and #fields[i] > LARGE_MESSAGE_BYTES then
      local field_name = fields[i - 1]
      local name_in_json = NAME_FIELDS[field_name]
      if name_in_json then fields[i] = without_payload(fields[i], name_in_json) end
    end
    if #fields[i] > longest then fields[i] = string.sub(fields[i], 1, longest) end
  end
end

-- A letter's task name and group, or nil unless the name is in `known_names`. `fields` has names and values in turn.
-- Decoding a message costs more than sending it, so this recognizes only the usual order of fields: `payload` first; and last
-- `migrated` (if any), `id`, `attempts`, `group` and `error`.
local function known_name_and_group(fields)
  local has_usual_order = fields[1] == 'payload' and fields[#fields - 3] == 'group'
  -- A letter that was migrated from another stream is older than its id suggests, and so is always sent.
  local is_migrated = fields[#fields - 9] == 'migrated'
  if not has_usual_order or is_migrated then return nil end

  local message = fields[2]
  local name = peek_task_name(message)
  if not known_names[name] then return nil end
  local group = fields[#fields - 2]
  return name, group
end

-- A letter's error, which is its last value. A long one loses its middle, since errors are told apart by their two ends.
local function short_error(fields)
  local text = fields[#fields]
  if #text <= 2 * ERROR_END_BYTES then return text end
  return string.sub(text, 1, ERROR_END_BYTES) .. string.sub(text, -ERROR_END_BYTES)
end

-- The ids of all letters in order, and by id the fields of those to send.
local ids, letters = {}, {}
-- By known name and group, the id of the last letter so far.
local last_ids = {}
local omitted = {}

-- If this letter's task name is in `known_names`, drops the previous letter with the same name and group from the reply.
local function omit_previous(id, fields)
  local name, group = known_name_and_group(fields)
  if not name then return end

  -- A quote is a safe separator, since the name was read up to the first quote.
  local name_and_group = name .. '"' .. group
  local previous = last_ids[name_and_group]
  last_ids[name_and_group] = id
  if not previous then return end

  if group == counted_group then table.insert(omitted, {name, short_error(letters[previous])}) end
  letters[previous] = nil
end

local has_known_names = next(known_names) ~= nil
local _, has_more = walk_stream(command, dead, first, last, most, function(id, fields)
  ids[#ids + 1] = id
  letters[id] = fields
  if has_known_names then omit_previous(id, fields) end
end)

local found = {}
for _, id in ipairs(ids) do
  local fields = letters[id]
  if fields then
    shorten(fields)
    found[#found + 1] = {id, fields}
  end
end
return {redis.call('XLEN', dead), has_more and 1 or 0, found, omitted}

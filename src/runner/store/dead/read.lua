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
local name_fields = ARGV[6] == '1' and {payload = 'task_name', delayed = 'task'} or {}
local counted_group = ARGV[7]
local known_names = {}
for i = 8, #ARGV do known_names[ARGV[i]] = true end

local function shortened(fields)
  for i = 1, #fields do
    local name_field = #fields[i] > 1000 and name_fields[fields[i - 1]]
    if name_field then fields[i] = without_payload(fields[i], name_field) end
    if #fields[i] > longest then fields[i] = string.sub(fields[i], 1, longest) end
  end
  return fields
end

-- A letter's name and group, if the name is known. Decoding a message costs more than sending it, so this recognizes only the
-- usual layout. A migrated letter is always sent, since it is older than its id.
local function known_name_and_group(fields)
  if fields[1] ~= 'payload' or fields[#fields - 3] ~= 'group' or fields[#fields - 9] == 'migrated' then return nil end
  local message, group = fields[2], fields[#fields - 2]
  local name = peek_task_name(message)
  return known_names[name] and name, group
end

-- Errors are told apart by their two ends.
local function short_error(fields)
  local text = fields[#fields]
  return #text > 1000 and string.sub(text, 1, 500) .. string.sub(text, -500) or text
end

local ids, letters, last_ids = {}, {}, {}
local omitted = {}
local _, has_more = walk_stream(command, dead, first, last, most, function(id, fields)
  ids[#ids + 1], letters[id] = id, fields
  if not next(known_names) then return end
  local name, group = known_name_and_group(fields)
  if not name then return end

  local known = name .. '"' .. group
  local previous = last_ids[known]
  if previous then
    if group == counted_group then table.insert(omitted, {name, short_error(letters[previous])}) end
    letters[previous] = nil
  end
  last_ids[known] = id
end)

local found = {}
for _, id in ipairs(ids) do
  if letters[id] then found[#found + 1] = {id, shortened(letters[id])} end
end
return {redis.call('XLEN', dead), has_more and 1 or 0, found, omitted}

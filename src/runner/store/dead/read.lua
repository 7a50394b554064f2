-- Reads one step of the dead letters from one id to another.
-- KEYS: dead letters.
-- ARGV: XRANGE or XREVRANGE, the ids to begin and to end with, most letters, the length at which a value is cut so that it
-- arrives in time, whether to leave out large payloads (1 or 0).
-- Returns the stream's length, whether the range may have more letters (1 or 0), and the letters.
--#include "../includes/streams.lua"

local dead = KEYS[1]
local command, first, last, most, longest = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4]), tonumber(ARGV[5])
local name_fields = ARGV[6] == '1' and {payload = 'task_name', delayed = 'task'} or {}

-- Other producers may put the payload before the name. Such a message is sent whole.
local function without_payload(message, name_field)
  local _, to = string.find(message, '"payload":', 1, true)
  local head = to and string.sub(message, 1, to) .. 'null}'
  local is_json, task = pcall(cjson.decode, head)
  return is_json and task[name_field] and head or message
end

local found = {}
local _, has_more = walk_stream(command, dead, first, last, most, function(id, fields)
  for i = 1, #fields do
    local name_field = #fields[i] > 1000 and name_fields[fields[i - 1]]
    if name_field then fields[i] = without_payload(fields[i], name_field) end
    if #fields[i] > longest then fields[i] = string.sub(fields[i], 1, longest) end
  end
  found[#found + 1] = {id, fields}
end)
return {redis.call('XLEN', dead), has_more and 1 or 0, found}

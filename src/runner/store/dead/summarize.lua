-- Reads the next dead letters for a summary.
-- KEYS: dead letters.
-- ARGV: the ids to begin and to end with, the length at which a value is cut.
-- Returns the stream's length, whether the range may have more letters (1 or 0), and the letters.
--#include "../includes/streams.lua"

local dead = KEYS[1]
local first, last, longest = ARGV[1], ARGV[2], tonumber(ARGV[3])

local found = {}

-- Other producers may put the payload before the name. Such a message is sent whole.
local function without_payload(message, name_field)
  local _, to = string.find(message, '"payload":', 1, true)
  local head = to and string.sub(message, 1, to) .. 'null}'
  local is_json, task = pcall(cjson.decode, head)
  return is_json and task[name_field] and head or message
end

local name_fields = {payload = 'task_name', delayed = 'task'}
local _, has_more = walk_stream('XRANGE', dead, first, last, 250, function(id, fields)
  for i = 1, #fields do
    local name_field = #fields[i] > 1000 and name_fields[fields[i - 1]]
    if name_field then fields[i] = without_payload(fields[i], name_field) end
    if #fields[i] > longest then fields[i] = string.sub(fields[i], 1, longest) end
  end
  found[#found + 1] = {id, fields}
end)
return {redis.call('XLEN', dead), has_more and 1 or 0, found}

--#include "../includes/lists.lua"

-- The tag among an entry's fields, and the position of its value. model/workflow.rs has the format.
local function tag_of(fields)
  local headers, at = value_of(fields, 'headers')
  return headers and string.match(headers, '^{"":"([^"]*)"') or '', at
end

local function batch_of(tag) return string.match(tag, '^%d+ ([%w-]+)$') end

-- A dead letter has been counted, and must not count again if it is requeued.
local function leave_batch(fields)
  local tag, at = tag_of(fields)
  if tag ~= '' then fields[at] = string.gsub(fields[at], '^({"":"%d+) [^"]*', '%1') end
end

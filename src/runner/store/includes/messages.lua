-- The JSON of a task's message, and of a delayed task. Decoding a large payload is slow, so these functions use the order in
-- which we write the fields:
--   a message        {"unique":..,"unique_for":..,"unique_key":..,"unique_lock_value":.., and later "task_name" and "payload"
--   a delayed task   {"id":".." and later "task" and "payload"
-- The *head* is the part before the payload. Other producers may order and space their JSON differently.

-- The head as a JSON object of its own. Nil if no payload follows another field.
local function head_json(json)
  local payload_at = string.find(json, ',"payload":', 1, true)
  if not payload_at then return nil end
  return string.sub(json, 1, payload_at - 1) .. '}'
end

-- A task's message, or a delayed task, as a table that may lack the payload. Empty if it cannot be read.
local function parse_head(json)
  local function decode(text)
    local is_json, value = pcall(cjson.decode, text)
    if is_json and type(value) == 'table' then return value end
    return {}
  end

  local head = {}
  local text = head_json(json)
  if text then head = decode(text) end

  -- The head is enough if it has the fields that callers need. A very large JSON is never decoded in full.
  local is_whole_message = head.task_name and head.unique_lock_value
  local is_whole_delayed_task = head.task and head.id
  if is_whole_message or is_whole_delayed_task or #json > BUDGET_BYTES then return head end
  -- Other producers may put fields after the payload.
  return decode(json)
end

-- The task's name in a message or a delayed task. Empty if it cannot be read.
local function task_name(json)
  local head = parse_head(json)
  local name = head.task_name or head.task
  if type(name) ~= 'string' then return '' end
  return name
end

-- The task's name in a message, without decoding it. Nil unless the name is in the head and has no escapes.
local function peek_task_name(message)
  local _, opening_quote = string.find(message, '"task_name":"', 1, true)
  if not opening_quote then return nil end

  local payload_at = string.find(message, '"payload":', 1, true)
  if not payload_at or payload_at < opening_quote then return nil end

  -- The name may be that of a nested object.
  local nested_at = string.find(message, '{', 2, true)
  if nested_at and nested_at < opening_quote then return nil end
  return string.match(message, '^([^"\\]*)"', opening_quote + 1)
end

-- Whether the start of a message shows that its task has no unique lock. If not, only `parse_head` can tell.
local function is_plain_message(message) return string.sub(message, 1, 15) == '{"unique":false' end

-- Shortens a task's JSON to its head and a null payload. `name_field` is the field with the task's name. If the head lacks that
-- field, the JSON is returned unchanged, so that the name is not lost.
local function without_payload(json, name_field)
  local _, colon_at = string.find(json, '"payload":', 1, true)
  if not colon_at then return json end

  local shortened = string.sub(json, 1, colon_at) .. 'null}'
  local is_json, task = pcall(cjson.decode, shortened)
  if is_json and task[name_field] then return shortened end
  return json
end

-- A unique task's message with another `unique_key`. Nil if its fields are not in our order.
local function with_unique_key(message, unique_key)
  local _, before_value = string.find(message, '^{"unique":true,"unique_for":%d+,"unique_key":')
  if not before_value then return nil end

  local after_value = string.find(message, ',"unique_lock_value":', before_value, true)
  if not after_value then return nil end
  return string.sub(message, 1, before_value) .. cjson.encode(unique_key) .. string.sub(message, after_value)
end

-- Returns a delayed task's JSON and its id. `before_time` is the JSON from the id's first character up to the value of `time`.
-- `time` is the due time in Unix seconds, and `after_time` is the rest of the JSON.
local function pack_delayed(before_time, time, after_time)
  local id = string.match(before_time, '^[^"]+')
  return '{"id":"' .. before_time .. time .. after_time, id
end

-- The text with which we start the delayed task that has this id.
local function delayed_prefix(id) return '{"id":"' .. id .. '"' end

-- Enough of a delayed task to identify it, since its id comes first.
local function beginning_of_delayed(json) return string.sub(json, 1, 100) end

-- The first id in a delayed task, even if its JSON is invalid. Nil if there is none.
local function id_in_delayed(json) return string.match(json, '"id":%s*"([^"]+)"') end

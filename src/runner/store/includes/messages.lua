-- A task's message, or a delayed task, as a table that may lack the payload. Empty if it cannot be read.
local function parse_head(json)
  local function decode(text)
    local is_json, value = pcall(cjson.decode, text)
    return is_json and type(value) == 'table' and value or {}
  end
  local to = string.find(json, ',"payload":', 1, true)
  local head = to and decode(string.sub(json, 1, to - 1) .. '}') or {}
  -- Other producers may put fields after the payload.
  local is_whole = head.task_name and head.unique_lock_value or head.task and head.id
  return not is_whole and #json <= BUDGET_BYTES and decode(json) or head
end

-- The task's name in such a text, or an empty one.
local function task_name(json)
  local head = parse_head(json)
  local name = head.task_name or head.task
  return type(name) == 'string' and name or ''
end

-- Whether the start of a message shows that its task has no unique lock. If not, only `parse_head` can tell.
local function is_plain_message(message) return string.sub(message, 1, 15) == '{"unique":false' end

-- A list of names and values as a table.
local function to_map(list)
  local map = {}
  for i = 1, #list, 2 do map[list[i]] = list[i + 1] end
  return map
end

-- The first value with this name in such a list, and its position.
local function value_of(list, name)
  for i = 1, #list, 2 do
    if list[i] == name then return list[i + 1], i + 1 end
  end
end

-- The total length of a list of texts.
local function size_of(fields)
  local size = 0
  for i = 1, #fields do size = size + #fields[i] end
  return size
end

-- Lua cannot pass more than a few thousand values to one command.
local function in_parts(values, call)
  for i = 1, #values, 2000 do call(unpack(values, i, math.min(i + 1999, #values))) end
end

local function call_in_parts(command, key, values)
  for i = 1, #values, 2000 do redis.call(command, key, unpack(values, i, math.min(i + 1999, #values))) end
end

local function push_pair(list, first, second)
  local count = #list
  list[count + 1] = first
  list[count + 2] = second
end

-- The values from one position to another, or to the end.
local function slice(list, from, to)
  local part = {}
  for i = from, to or #list do part[i - from + 1] = list[i] end
  return part
end

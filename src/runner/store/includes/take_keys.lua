-- Takes keys off the end of KEYS, and returns them by these names. Returns nothing if there are not that many.
local function take_keys(names)
  local keys = {}
  if #KEYS < #names then return keys end
  for i = #names, 1, -1 do keys[names[i]] = table.remove(KEYS) end
  return keys
end

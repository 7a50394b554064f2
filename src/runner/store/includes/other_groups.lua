--#include "lists.lua"

-- The names of a stream's consumer groups, except this one.
local function other_groups(stream, group)
  local names = {}
  for _, info in ipairs(redis.pcall('XINFO', 'GROUPS', stream)) do
    local name = to_map(info).name
    if name ~= group then names[#names + 1] = name end
  end
  return names
end

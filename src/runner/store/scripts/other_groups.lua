-- Returns the names of a stream's consumer groups, except this one.
-- KEYS: stream.
-- ARGV: group.
local names = {}
for _, info in ipairs(redis.pcall('XINFO', 'GROUPS', KEYS[1])) do
  for i = 1, #info, 2 do
    if info[i] == 'name' and info[i + 1] ~= ARGV[1] then names[#names + 1] = info[i + 1] end
  end
end
return names

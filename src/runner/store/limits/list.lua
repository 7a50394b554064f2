-- Reads one step of the held-back tasks. Its arguments and its reply are those of scripts/inspect/list.lua.
-- KEYS: the held-back tasks, the limits' keys.
local rows, most, bytes_left = {}, tonumber(ARGV[4]), 1048576
for count, member in ipairs(redis.call('ZRANGE', KEYS[1], '(' .. ARGV[3], '+', 'BYLEX', 'LIMIT', 0, most)) do
  local row = limited_row(KEYS[2], KEYS[3], KEYS[4], string.match(member, '^.* (.*)'))
  local fields = row and row[2][2] or {}
  for i, text in ipairs(fields) do fields[i], bytes_left = string.sub(text, 1, 1048576), bytes_left - #text end
  rows[#rows + 1] = row or nil
  if count == most or bytes_left <= 0 then return {member, rows} end
end
return {false, rows}

-- Deletes one step of the held-back tasks. Its arguments and its reply are those of scripts/inspect/purge.lua.
-- KEYS: the held-back tasks, and those of ended.lua.
-- The cursor starts with how many are left of the initial number, so that new tasks do not prolong the purge.
local left, after = string.match(ARGV[3] == '' and redis.call('ZCARD', KEYS[1]) .. ' ' or ARGV[3], '^(%d+) (.*)$')
local members = redis.call('ZRANGE', KEYS[1], '(' .. after, '+', 'BYLEX', 'LIMIT', 0, math.min(left, 1000))
local count, messages, bytes_left = 0, {}, 1048576
for _, member in ipairs(members) do
  left, after = left - 1, member
  local fields = cancel_held_back(string.match(member, '^.* (.*)'))
  if fields then
    count, bytes_left = count + 1, bytes_left - size_of(fields)
    local message = to_map(fields).payload
    if string.find(message, '"unique"%s*:%s*true') then table.insert(messages, string.sub(message, 1, 1048576)) end
    if bytes_left <= 0 then break end
  end
end
finish_ended()
return {#members > 0 and left .. ' ' .. after, count, messages}

-- Resets the idle time of a consumer's entries, so that no other instance reclaims them.
-- KEYS: stream.
-- ARGV: group, consumer, the idle time in ms that marks returned entries, ids...
-- Returns the ids that this consumer no longer has, and those that were deleted from the stream.
local stream = KEYS[1]
local group, consumer, returned_idle = unpack(ARGV, 1, 3)

local lost, deleted = {}, {}
for i = 4, #ARGV do
  local id = ARGV[i]
  local pending = redis.call('XPENDING', stream, group, id, id, 1)
  if not pending[1] or pending[1][2] ~= consumer or pending[1][3] >= tonumber(returned_idle) then
    lost[#lost + 1] = id
  elseif #redis.call('XCLAIM', stream, group, consumer, 0, id, 'JUSTID') == 0 then
    deleted[#deleted + 1] = id
  end
end
return {lost, deleted}

-- Resets the idle time of a consumer's entries, so that no other instance reclaims them.
-- KEYS: stream.
-- ARGV: group, consumer, the idle time in ms that marks returned entries, ids...
-- Returns the ids that this consumer no longer has, and those that were deleted from the stream.
local lost, deleted = {}, {}
for i = 4, #ARGV do
  local pending = redis.call('XPENDING', KEYS[1], ARGV[1], ARGV[i], ARGV[i], 1)
  if not pending[1] or pending[1][2] ~= ARGV[2] or pending[1][3] >= tonumber(ARGV[3]) then
    lost[#lost + 1] = ARGV[i]
  elseif #redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[2], 0, ARGV[i], 'JUSTID') == 0 then
    deleted[#deleted + 1] = ARGV[i]
  end
end
return {lost, deleted}

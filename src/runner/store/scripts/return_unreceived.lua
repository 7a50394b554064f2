-- Returns entries that were delivered to a consumer in a reply that was lost. Their ids are larger than the last one
-- that it received.
-- KEYS: stream.
-- ARGV: group, consumer, the last id that it received, for how many ms it has been fetching, the idle time in ms that
-- marks returned entries, how many entries to look at in one step, the consumer that holds returned entries, the
-- channel that announces them.
-- Returns how many were returned.
local given, from = 0, '(' .. ARGV[3]
for _ = 1, 10 do
  local pending = redis.call('XPENDING', KEYS[1], ARGV[1], from, '+', ARGV[6], ARGV[2])
  for _, entry in ipairs(pending) do
    from = '(' .. entry[1]
    -- Older deliveries are from an earlier process under the same name, which may have received them.
    if entry[3] <= tonumber(ARGV[4]) and entry[4] == 1 then
      redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[7], 0, entry[1], 'IDLE', ARGV[5], 'RETRYCOUNT', 0, 'JUSTID')
      given = given + 1
    end
  end
  if #pending < tonumber(ARGV[6]) then break end
end
if given > 0 then redis.pcall('PUBLISH', ARGV[8], given) end
return given

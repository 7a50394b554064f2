-- Returns entries that were delivered to a consumer in a reply that was lost. Their ids are larger than the last one
-- that it received.
-- KEYS: stream.
-- ARGV: group, consumer, the last id that it received, for how many ms it has been fetching, the idle time in ms that
-- marks returned entries, how many entries to look at in one step, the consumer that holds returned entries, the
-- channel that announces them.
-- Returns how many were returned.
local stream = KEYS[1]
local group, consumer, last_received, fetching_for, returned_idle, step, returned_to, channel = unpack(ARGV, 1, 8)

local given, from = 0, '(' .. last_received
for _ = 1, 10 do
  local pending = redis.call('XPENDING', stream, group, from, '+', step, consumer)
  for _, entry in ipairs(pending) do
    from = '(' .. entry[1]
    -- Older deliveries are from an earlier process under the same name, which may have received them.
    if entry[3] <= tonumber(fetching_for) and entry[4] == 1 then
      redis.call('XCLAIM', stream, group, returned_to, 0, entry[1], 'IDLE', returned_idle, 'RETRYCOUNT', 0, 'JUSTID')
      given = given + 1
    end
  end
  if #pending < tonumber(step) then break end
end
if given > 0 then redis.pcall('PUBLISH', channel, given) end
return given

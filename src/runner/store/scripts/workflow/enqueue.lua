-- Adds a follow-up or a final task to this queue, and returns its id. `task` is a list of its fields, and then its lanes,
-- which are empty unless it has limits.
local function enqueue(task)
  local lanes = table.remove(task)
  if lanes == '' then return redis.call('XADD', KEYS[#KEYS], '*', unpack(task)) end
  opened_limits = opened_limits or open_limits(KEYS[#KEYS], LIMITS_AT)
  return opened_limits.add(task, lanes)
end

-- Messages for other queues, in order. outbox.rs explains how they get there.
local outbox = {key = KEYS[#KEYS - 2]}

function outbox.add(kind, target, body, batch, lock)
  if not outbox.last then
    -- The clock keeps the numbers rising after a failover has lost the last one.
    records.now()
    outbox.last = math.max(tonumber(records.get('sent')) or 0, records.micros)
  end
  outbox.last = outbox.last + 1
  local number = string.format('%.0f', outbox.last)
  redis.call('ZADD', outbox.key, number, cmsgpack.pack({number, kind, target, lock or {}, batch or ''}, body))
end

function outbox.commit()
  if not outbox.last then return end
  records.put('sent', 7 * records.DAY, string.format('%.0f', outbox.last))
  records.request_upkeep()
end


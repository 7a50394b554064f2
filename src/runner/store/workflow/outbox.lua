--#include "../../../lua/time.lua"
--#include "records.lua"

-- Messages for other queues, in order. outbox.rs explains how they get there.
local function open_outbox(queue, records)
  local outbox = {}

  -- Takes the next message's number, which is at least `time` if that is given.
  function outbox.next_number(time)
    if not outbox.last then
      -- The clock keeps the numbers rising after a failover has lost the last one.
      records.now()
      outbox.last = math.max(tonumber(records.get('sent')) or 0, records.micros)
    end
    outbox.last = math.max(outbox.last + 1, time or 0)
    return digits(outbox.last)
  end

  -- Older releases ignore `extra`, which follows the body. ../workflow.rs says what it means for each kind.
  function outbox.add(kind, target, body, batch, lock, extra, number)
    number = number or outbox.next_number()
    local message = cmsgpack.pack({number, kind, target, lock or {}, batch or ''}, body)
    redis.call('ZADD', queue.outbox, number, extra and message .. cmsgpack.pack(extra) or message)
  end

  function outbox.commit()
    if not outbox.last then return end
    records.put('sent', 7 * DAY, digits(outbox.last))
    request_upkeep(queue.records)
  end
  return outbox
end

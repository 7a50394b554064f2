-- Notes in a coalescing limit that an instance could not run one of its tasks. refusals.rs has the format.
-- A keyless task is also noted in the history.
-- KEYS: limits, the records of limited tasks, history.
-- ARGV: the limit's name, why ('unknown' or 'unreadable'), the task's id, and the longest pause between two refusals in ms.
--#include "../../../lua/time.lua"
--#include "keyless.lua"

local limits, tasks, history = KEYS[1], KEYS[2], KEYS[3]
local name, why, id, longest_pause = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])

local now = server_millis()
if why == 'unreadable' and not redis.call('HGET', tasks, id) then
  redis.call('HSET', history, keyless_field(name), digits(math.floor(now / 1000)))
  -- This may have created the history.
  if redis.call('PTTL', history) < KEYLESS_WAIT_MS then redis.call('PEXPIRE', history, KEYLESS_WAIT_MS) end
end

local limit = cjson.decode(redis.call('HGET', limits, name) or '{}')
if not limit.coalescing then return end

local first, last = string.match(limit.refused or '', '^(%d+) (%d+) ')
if not first or math.abs(now - last) > longest_pause then first = digits(now) end
limit.refused = table.concat({first, digits(now), why, id}, ' ')
redis.call('HSET', limits, name, cjson.encode(limit))

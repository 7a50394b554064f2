-- Notes in a coalescing limit that an instance could not run one of its tasks. refusals.rs has the format.
-- KEYS: limits.
-- ARGV: the limit's name, why ('unknown' or 'unreadable'), the task's id, and the longest pause between two refusals in ms.
--#include "../../../lua/time.lua"

local limits = KEYS[1]
local name, why, id, longest_pause = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])

local limit = cjson.decode(redis.call('HGET', limits, name) or '{}')
if not limit.coalescing then return end

local now = server_millis()
local first, last = string.match(limit.refused or '', '^(%d+) (%d+) ')
if not first or math.abs(now - last) > longest_pause then first = digits(now) end
limit.refused = table.concat({first, digits(now), why, id}, ' ')
redis.call('HSET', limits, name, cjson.encode(limit))

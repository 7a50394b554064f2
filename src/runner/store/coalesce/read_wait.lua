-- Finds how long a key has waited in the stream, although each new task has replaced its entry.
-- KEYS: the lanes of the queue's limits.
-- ARGV: the key's lane, and the id of the last entry that was delivered.
-- Returns the time in ms, or nil if the lane has no `place` that the group has yet to reach.
--#include "../../../lua/time.lua"
--#include "../includes/ids.lua"
--#include "../limits/lane_record.lua"

local lanes, name, delivered = KEYS[1], ARGV[1], ARGV[2]

local place = place_in_lane(redis.call('HGET', lanes, name) or '')
if not place or not is_before(delivered, place) then return false end
return math.max(server_millis() - time_in_id(place), 0)

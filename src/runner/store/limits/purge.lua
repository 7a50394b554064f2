-- Deletes one step of the held-back tasks. Its arguments and its reply are those of scripts/inspect/purge.lua.
-- KEYS: the lanes that hold tasks back, and the queue's keys.
-- The cursor has how many are left of the initial number, so that new tasks do not prolong the purge, and the last lane
-- that was emptied.
--#include "../includes/lists.lua"
--#include "opened.lua"
--#include "../includes/ended.lua"

local held = KEYS[1]
local cursor = ARGV[3]

local limits, left, emptied = used_limits(), cmsgpack.unpack(cursor)
if not limits then return {false, 0, {}} end
if not left then left, emptied = limits.count_held_back(), '' end
local count, messages, bytes_left, lane = 0, {}, 1048576, nil
for _ = 1, 1000 do
  local name = lane and lane.name or redis.call('ZRANGE', held, '(' .. emptied, '+', 'BYLEX', 'LIMIT', 0, 1)[1]
  if not name then left = 0 end
  if left == 0 or bytes_left <= 0 then break end
  lane = limits.lane(name)
  local fields = lane.first and cancel_held_back(lane.first)
  if fields then
    count, left, bytes_left = count + 1, left - 1, bytes_left - size_of(fields)
    local message = to_map(fields).payload
    if string.find(message, '"unique"%s*:%s*true') then table.insert(messages, string.sub(message, 1, 1048576)) end
  else
    emptied, lane = name, nil
  end
end
finish_ended()
return {left > 0 and cmsgpack.pack(left, emptied), count, messages}

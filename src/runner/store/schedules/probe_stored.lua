-- Checks that each key of the stored schedules has its part of one schedule. Redis loses whole keys, so one stands for all.
-- KEYS: stored schedules, their due times, their names, declared schedules.
-- ARGV: the name to check. If no key has it, the script picks another.
-- Returns the name that it has checked, or nil if there is none; and a key that lacks its part, or nil.
--#include "fields.lua"

local schedules, due_index, names, declared = unpack(KEYS, 1, 4)
local name = ARGV[1]

-- Returns which of the three keys have their part of a schedule.
local function find_parts(schedule_name)
  return {
    in_hash = redis.call('HGET', schedules, timing_field(schedule_name)),
    in_due_index = redis.call('ZSCORE', due_index, schedule_name),
    in_names = redis.call('ZSCORE', names, schedule_name),
  }
end

local has_marker = redis.call('HGET', declared, MARKER_FIELD)
local parts = find_parts(name)
local exists = parts.in_hash or parts.in_due_index or parts.in_names
if not exists then
  name = redis.call('ZRANGE', names, 0, 0)[1] or redis.call('ZRANGE', due_index, 0, 0)[1]
  -- A marker without any schedule shows that the indexes were lost.
  if not name then return {false, has_marker and due_index} end
  parts = find_parts(name)
end

if not parts.in_hash then return {name, schedules} end
if not parts.in_due_index then return {name, due_index} end
if not parts.in_names then return {name, names} end
if not has_marker then return {name, declared} end
return {name, false}

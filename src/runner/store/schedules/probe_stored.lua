-- Checks that each key of the stored schedules has its part of one schedule. Redis loses whole keys, so one stands for all.
-- KEYS: stored schedules, their due times, their names, declared schedules.
-- ARGV: the name to check. If no key has it, the script picks another.
-- Returns the name that it has checked, or nil if there is none; and a key that lacks its part, or nil.

local schedules, due_index, names, declared = unpack(KEYS, 1, 4)
local name = ARGV[1]

local function read_parts()
  return redis.call('HGET', schedules, 'timing:' .. name), redis.call('ZSCORE', due_index, name), redis.call('ZSCORE', names, name)
end

local is_marked = redis.call('HGET', declared, 'stored')
local timing, score, is_listed = read_parts()
if not (timing or score or is_listed) then
  name = redis.call('ZRANGE', names, 0, 0)[1] or redis.call('ZRANGE', due_index, 0, 0)[1]
  if not name then return {false, is_marked and due_index} end
  timing, score, is_listed = read_parts()
end

if not timing then return {name, schedules} end
if not score then return {name, due_index} end
if not is_listed then return {name, names} end
return {name, not is_marked and declared}

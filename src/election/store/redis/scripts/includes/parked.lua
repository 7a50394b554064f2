-- For how long a free lease is parked. loss.lua has the rules, and describes the fields.
--#include "term_key.lua"

-- Returns for how many more ms an earlier lease may be valid, and the longest ttl that it can have. A time of
-- zero or less means that none is. `last` has the term key's fields, `ends_at` is when its lease ends, and
-- `known_ttl` is the longest ttl that the caller knows of.
local function time_parked(last, ends_at, known_ttl, now)
  local longest_ttl = math.max(known_ttl, tonumber(last.ttl) or 0, tonumber(last.longest) or 0)
  local lost_at = tonumber(last.lost_at)
  if lost_at then ends_at = math.max(ends_at, lost_at + longest_ttl) end
  return math.floor(math.min(ends_at - now, longest_ttl)), longest_ttl
end

-- Returns the same time for a reader, or nil if the lease is not parked. A user without the right to TIME
-- cannot tell.
local function read_time_parked(term_key)
  local time = redis.pcall('TIME')
  if time.err then return end

  local last = read_fields(term_key, {'until', 'lost_at', 'ttl', 'longest'})
  local left = time_parked(last, tonumber(last['until']) or 0, 0, time[1] * 1000 + time[2] / 1000)
  if left > 0 then return left end
end

-- A limit's record in the hash `limits`. It is a JSON object:
--
--   numbers, coalescing    the numbers and the rule in force; see lane_list.lua
--   source                 who has declared them: 'worker' or 'producer'
--   declared               when the last declaration was applied or counted, in Unix ms
--   disputed               for how many seconds only looser declarations have arrived
--   waiting, admitted      how many tasks it holds back, and how many have one of its permits
--   users                  how many records of lanes and tasks need it; it is deleted with the last
--   revisit_from           after a change, the name after which its lanes still need a visit from timers.lua
--   refused                see ../coalesce/refusals.rs
--
-- A loaded limit also has the `interval` and the `burst` of its numbers.
--#include "lane_list.lua"

-- Without a stored record, it returns a limit that holds nothing back.
local function decode_limit(stored)
  local limit
  if stored then
    limit = cjson.decode(stored)
  else
    limit = {numbers = NO_LIMIT, declared = 0, users = 0, waiting = 0, admitted = 0}
  end
  limit.interval, limit.burst = read_numbers(limit.numbers)
  return limit
end

-- Returns the record, or nil if nothing needs the limit any more. The table loses the values that are not stored.
local function encode_limit(limit)
  limit.interval = nil
  limit.burst = nil
  if limit.users <= 0 then return nil end
  return cjson.encode(limit)
end

-- How many tasks a stored limit holds back, as text or 0. Unlike decoding, this cannot fail.
local function waiting_in_limit(stored) return string.match(stored, '"waiting":(%d+)') or 0 end

-- Whether a stored limit has this coalescing rule. It is quicker than decoding.
local function has_rule(stored, rule) return string.find(stored, '"coalescing":"' .. rule .. '"', 1, true) ~= nil end

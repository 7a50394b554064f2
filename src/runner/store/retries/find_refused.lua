-- Reads one step of the failing tasks that are due soon, and keeps those whose payload an instance may have refused.
-- KEYS: retries.
-- ARGV: cursor (empty at first), most tasks, the longest pause between two offers in ms, and two texts, of which the error
-- of such a task has one.
-- Returns the next cursor (nil at the end); and for each task that is kept, its score, its error, and its id with its fields.
--#include "../../../lua/time.lua"
--#include "../includes/sets.lua"

local retries = KEYS[1]
local cursor, limit, longest_pause, one_text, other_text = ARGV[1], tonumber(ARGV[2]), ARGV[3], ARGV[4], ARGV[5]

local latest = server_millis() + longest_pause + 1
limit = math.min(limit, redis.call('ZCOUNT', retries, '-inf', digits(latest)))
if limit == 0 then return {false, {}} end

local rows = {}
local next_cursor, next_score = walk_set(retries, cursor, limit, function(member)
  -- Searching a member is much quicker than decoding it.
  if not (string.find(member, one_text, 1, true) or string.find(member, other_text, 1, true)) then return end
  local id, fields, why = unpack_failing(member)
  rows[#rows + 1] = {redis.call('ZSCORE', retries, member), why, {id, fields}}
end)
return {next_cursor and tonumber(next_score) <= latest and next_cursor or false, rows}

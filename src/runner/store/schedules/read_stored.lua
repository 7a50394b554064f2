-- Reads the first stored schedules in a range of an index.
-- KEYS: stored schedules, one of their indexes.
-- ARGV: the start and the end of the range, BYSCORE or BYLEX, how many to read, after how many bytes to stop.
-- Returns a list with the fields and then the name of each schedule, and the lowest score in the index.
--#include "../../../lua/time.lua"
--#include "../includes/scores.lua"
--#include "fields.lua"

local schedules, index = KEYS[1], KEYS[2]
local from, to, order, limit = unpack(ARGV, 1, 4)
local bytes_left = tonumber(ARGV[5])

-- Returns the lowest score in the index as text, or false if the index is empty.
local function read_lowest_score()
  local score = redis.call('ZRANGE', index, 0, 0, 'WITHSCORES')[2]
  if not score then return false end
  return digits(read_score(score))
end

local names = redis.call('ZRANGE', index, from, to, order, 'LIMIT', 0, limit)
local rows = {}
for i, name in ipairs(names) do
  local row, bytes = read_stored_row(schedules, name)
  rows[i] = row
  bytes_left = bytes_left - bytes
  if bytes_left <= 0 then break end
end

return {rows, read_lowest_score()}

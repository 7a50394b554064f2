-- Reads the first stored schedules in a range of an index.
-- KEYS: stored schedules, one of their indexes.
-- ARGV: the start and the end of the range, BYSCORE or BYLEX, how many to read, after how many bytes to stop.
-- Returns a list with the fields and then the name of each schedule; the lowest score in the index; and the last leaders.
--#include "../../../lua/time.lua"
--#include "../includes/scores.lua"

local schedules, index = KEYS[1], KEYS[2]
local from, to, order, limit = unpack(ARGV, 1, 4)
local bytes_left = tonumber(ARGV[5])

local rows = {}
for i, name in ipairs(redis.call('ZRANGE', index, from, to, order, 'LIMIT', 0, limit)) do
  local row = redis.call('HMGET', schedules, 'timing:' .. name, 'missed:' .. name, 'message:' .. name, 'done:' .. name,
    'declared:' .. name, 'last:' .. name, 'paused:' .. name)
  row[8] = name
  rows[i] = row
  bytes_left = bytes_left - #name - #(row[1] or '') - #(row[3] or '')
  if bytes_left <= 0 then break end
end

local first_score = redis.call('ZRANGE', index, 0, 0, 'WITHSCORES')[2]
return {rows, first_score and digits(read_score(first_score)) or false, redis.call('HMGET', schedules, 'leaders')[1]}

-- Reads the delayed tasks that are due, the earliest first: as many as fit into a number of bytes, and at least one.
-- KEYS: delayed tasks.
-- ARGV: most entries, most bytes, how many entries to skip, and for how many µs to look ahead.
-- Returns the server's time in µs, the entries, the score of the next entry if there is one, and a few small entries that
-- are about to be due, each with its score.
--#include "../../../lua/time.lua"
--#include "../includes/scores.lua"

local delayed = KEYS[1]
local most, left, at, ahead = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])

-- One by one, since a whole range could be too large.
local function read_next()
  at = at + 1
  return unpack(redis.call('ZRANGE', delayed, at - 1, at - 1, 'WITHSCORES'))
end

local now, due, upcoming = server_micros(), {}, {}
local entry, score = read_next()
while entry and read_score(score) <= now / 1000000 and #due < most and (#entry <= left or #due == 0) do
  due[#due + 1], left = entry, left - #entry
  entry, score = read_next()
end
local next_score = score or false
left = math.min(left, UPCOMING_BUDGET_BYTES)
if entry and read_score(score) > now / 1000000 then
  while entry and read_score(score) <= (now + ahead) / 1000000 and #upcoming < UPCOMING_BUDGET_TASKS and #entry <= left do
    upcoming[#upcoming + 1], left = {entry, score}, left - #entry
    entry, score = read_next()
  end
end
return {digits(now), due, next_score, upcoming}

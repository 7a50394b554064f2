-- Counts the legacy dead letters that may belong to a group and that it has not migrated.
-- KEYS: dead letters, their outbox.
-- ARGV: group.
-- Returns their number (the stream's length if there is more than one batch), and the number of staged ones.
--#include "common.lua"

local dead, outbox = KEYS[1], KEYS[2]
local group = ARGV[1]

local cursor, staged = unpack(redis.call('HMGET', outbox, 'cursor', 'count'))
local count = 0
local function visit(_, fields)
  if (owner(fields) or group) == group then count = count + 1 end
end
if is_stream(dead) and scan(dead, cursor or '0-0', '+', visit) then count = redis.call('XLEN', dead) end
return {count, tonumber(staged or 0)}

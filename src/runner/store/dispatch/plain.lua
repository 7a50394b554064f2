-- Adds tasks.
-- KEYS: stream.
-- ARGV: their headers (empty if none), and each task's message.
-- Returns their ids. If the server refuses any, it refuses the first, and its error is the reply.
--#include "../includes/append.lua"

local stream, headers = KEYS[1], ARGV[1]

local ids, fields = {}, headers ~= '' and {'headers', headers} or {}
for i = 2, #ARGV do ids[i - 1] = try_append(stream, 'payload', ARGV[i], unpack(fields)) end
return ids[1].err and ids[1] or ids

-- Adds tasks.
-- KEYS: stream.
-- ARGV: a seed for ids; then their headers (empty if none), and each task's message.
-- Returns their ids. If the server refuses any, it refuses the first, and its error is the reply.
--#include "../includes/append.lua"

local queue, headers = {stream = KEYS[1], seed = ARGV[1]}, ARGV[2]

local ids, fields = {}, headers ~= '' and {'headers', headers} or {}
for i = 3, #ARGV do ids[i - 2] = try_append(queue, next_id(queue), 'payload', ARGV[i], unpack(fields)) end
return ids[1].err and ids[1] or ids

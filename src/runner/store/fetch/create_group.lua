-- Creates a group that reads a stream from its first entry, and the stream if there is none.
-- KEYS: stream.
-- ARGV: group.
--#include "../includes/access.lua"

local stream = KEYS[1]
local group = ARGV[1]

check_access(stream, 'XACK')
return redis.call('XGROUP', 'CREATE', stream, group, '0-0', 'MKSTREAM')

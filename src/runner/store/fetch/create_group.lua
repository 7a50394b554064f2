-- Creates a group that reads a stream from its first entry, and the stream if there is none.
-- KEYS: stream.
-- ARGV: group, and how many other groups the caller has accepted.
-- Returns OK; or the names of the other groups if they are more, in which case it creates nothing.
--#include "../includes/access.lua"
--#include "../includes/other_groups.lua"

local stream = KEYS[1]
local group, accepted = ARGV[1], tonumber(ARGV[2])

check_access(stream, 'XACK')
local others = other_groups(stream, group)
if #others > accepted and redis.pcall('XPENDING', stream, group, '-', '+', 1).err then return others end
return redis.call('XGROUP', 'CREATE', stream, group, '0-0', 'MKSTREAM')

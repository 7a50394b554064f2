-- Returns the names of a stream's consumer groups, except this one.
-- KEYS: stream.
-- ARGV: group.
--#include "../includes/other_groups.lua"

local stream = KEYS[1]
local group = ARGV[1]

return other_groups(stream, group)

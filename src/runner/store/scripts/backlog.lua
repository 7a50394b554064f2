-- Counts the entries that a group has not acknowledged.
-- KEYS: stream.
-- ARGV: the further arguments of `backlog`, whose reply it returns.
--#include "../includes/backlog.lua"

local stream = KEYS[1]

return backlog(stream, unpack(ARGV))

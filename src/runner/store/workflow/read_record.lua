-- Returns a record, unless it has expired.
-- KEYS: the queue's keys.
-- ARGV: its name.
--#include "records.lua"

local name = ARGV[1]

return records.get(name)

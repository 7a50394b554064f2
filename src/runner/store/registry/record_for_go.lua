-- Writes the instance record that the Go version reads.
-- KEYS: the record.
-- ARGV: id, for how many seconds it lasts.
--#include "instances.lua"

local record = KEYS[1]
local id, seconds = ARGV[1], ARGV[2]

return record_for_go(record, id, seconds)

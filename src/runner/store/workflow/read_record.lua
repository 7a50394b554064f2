-- Returns a record, unless it has expired.
-- KEYS: records, expiries.
-- ARGV: its name.
--#include "records.lua"

local hash, expiries = KEYS[1], KEYS[2]
local name = ARGV[1]

local records = open_records(hash, expiries)
return records.get(name)

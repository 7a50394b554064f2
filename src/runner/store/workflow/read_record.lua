-- Returns a record, unless it has expired.
-- KEYS: records, expiries.
-- ARGV: its name.
--#include "records.lua"

records.hash, records.expiries = unpack(KEYS)
local name = ARGV[1]

return records.get(name)

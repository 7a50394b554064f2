-- Raises the two numbers of a suspect's crash record, if its consumer still has its entry.
-- KEYS: records, expiries, stream.
-- ARGV: group, the entry's id, its consumer, the record's name, the numbers.
--#include "../includes/access.lua"
--#include "records.lua"

local hash, expiries, stream = KEYS[1], KEYS[2], KEYS[3]
local group, entry, consumer, name, shared, excused = unpack(ARGV, 1, 6)

if not redis.call('XPENDING', stream, group, entry, entry, 1, consumer)[1] then return end
check_access(hash, 'HDEL')
local records = open_records(hash, expiries)
local old_shared, old_excused = string.match(records.get(name) or '', '^(%d+) (%d+)')
records.put(name, 30 * DAY, string.format('%.0f %.0f', math.max(shared, old_shared or 0), math.max(excused, old_excused or 0)))
records.commit()

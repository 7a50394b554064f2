-- Stores a task's progress or checkpoint, if this delivery still holds its entry. The record has a line for each.
-- KEYS: records, expiries, stream.
-- ARGV: group, the entry's id, its consumer, its number of deliveries, the record's name, the line (1, 2 or 0 for none), its text.
-- Returns whether it was stored.
--#include "../includes/access.lua"
--#include "records.lua"

local hash, expiries = KEYS[1], KEYS[2]
local stream = KEYS[3]
local group, entry, consumer, deliveries = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])
local name, line_number, text = ARGV[5], tonumber(ARGV[6]), ARGV[7]

local records = open_records(hash, expiries)
local pending = redis.call('XPENDING', stream, group, entry, entry, 1, consumer)[1]
if not pending or pending[4] ~= deliveries then return 0 end
check_access(hash, 'HDEL')
local lines = {string.match(records.get(name) or '\n', '^(.-)\n(.*)$')}
lines[line_number] = text
records.put_run(name, table.concat(lines, '\n'))
records.commit()
return 1

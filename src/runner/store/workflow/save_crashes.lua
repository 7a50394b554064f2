-- Raises the two numbers of a suspect's crash record, if its consumer still has its entry, and can add a start to it.
-- KEYS: records, expiries, stream.
-- ARGV: group, the entry's id, its consumer, the record's name, the numbers; for a start, the crashes before it and its host.
--#include "../includes/access.lua"
--#include "records.lua"

local hash, expiries, stream = KEYS[1], KEYS[2], KEYS[3]
local group, entry, consumer, name = unpack(ARGV, 1, 4)
local shared, excused, crashes, host = tonumber(ARGV[5]), tonumber(ARGV[6]), ARGV[7], ARGV[8]

local KEPT_STARTS = 6

if not redis.call('XPENDING', stream, group, entry, entry, 1, consumer)[1] then return end
check_access(hash, 'HDEL')
local records = open_records(hash, expiries)
local record = records.get(name) or ''

-- A start that no crash has ended is replaced.
local starts = {}
for line, earlier in string.gmatch(record, '(\n(%d+) [^\n]*)') do
  if earlier ~= crashes then starts[#starts + 1] = line end
end
if host then starts[#starts + 1] = '\n' .. crashes .. ' ' .. host end

local old_shared, old_excused = string.match(record, '^(%d+) (%d+)')
local numbers = string.format('%.0f %.0f', math.max(shared, tonumber(old_shared) or 0), math.max(excused, tonumber(old_excused) or 0))
-- A space separates the numbers from the lines.
local lines = starts[1] and ' ' .. table.concat(starts, '', math.max(#starts - KEPT_STARTS + 1, 1)) or ''
records.put_run(name, numbers .. lines)
records.commit()

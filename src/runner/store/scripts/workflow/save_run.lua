-- Stores a task's progress or checkpoint, if this delivery still holds its entry. The record has a line for each.
-- KEYS: those of ended.lua.
-- ARGV: group, the entry's id, its consumer, its number of deliveries, the record's name, the line (1 or 2), its text.
-- Returns whether it was stored.
local pending = redis.call('XPENDING', KEYS[#KEYS], ARGV[1], ARGV[2], ARGV[2], 1, ARGV[3])[1]
if not pending or pending[4] ~= tonumber(ARGV[4]) then return 0 end
-- After a script's first write, a server that is out of memory lets it finish: only running the tasks frees its memory.
redis.call('HDEL', records.hash, '')
local lines = {string.match(records.get(ARGV[5]) or '\n', '^(.-)\n(.*)$')}
lines[tonumber(ARGV[6])] = ARGV[7]
records.put(ARGV[5], 30 * records.DAY, table.concat(lines, '\n'))
records.commit()
return 1

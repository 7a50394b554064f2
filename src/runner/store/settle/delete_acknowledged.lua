-- Deletes those entries that the group has acknowledged. After a failover, an id can name one that has yet to run.
-- KEYS: stream.
-- ARGV: group, ids...
--#include "../includes/streams.lua"

local stream = queue_stream(KEYS[1], ARGV[1])

local ids = {}
for i = 2, #ARGV do
  if not stream.open(ARGV[i]) then ids[#ids + 1] = ARGV[i] end
end
call_in_parts('XDEL', stream.key, ids)

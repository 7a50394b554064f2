-- Drops the start of a stream if every group has finished it, which is faster than deleting its entries one by one.
-- It drops only whole blocks of entries, and nothing outside the range that has just been acknowledged.
-- KEYS: stream.
-- ARGV: the lowest and the highest id of that range, and the group that has acknowledged it.
-- Returns 0 if the user or the server cannot trim, and otherwise 1.
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"

local stream, lowest, kept, own_group = KEYS[1], ARGV[1], ARGV[2], ARGV[3]

if redis.acl_check_cmd and not redis.acl_check_cmd('XTRIM', stream, 'MINID', '0') then return 0 end
-- This fails if the group was destroyed. It will be created again, and needs the entries that were pending.
redis.call('XPENDING', stream, own_group, '-', '+', 1)
for _, info in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
  local group = to_map(info)
  local pending = redis.call('XPENDING', stream, group.name, '-', '+', 1)[1]
  if pending and is_before(pending[1], kept) then kept = pending[1] end
  if is_before(group['last-delivered-id'], kept) then kept = group['last-delivered-id'] end
end
if not is_before(lowest, kept) or redis.call('XRANGE', stream, '-', '(' .. lowest, 'COUNT', 1)[1] then return 1 end
return type(redis.pcall('XTRIM', stream, 'MINID', '~', kept)) == 'number' and 1 or 0

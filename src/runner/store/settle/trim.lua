-- Deletes entries that have just been acknowledged. If they begin the stream and every group has finished them, it drops
-- whole blocks of them, which is much faster than XDEL. It drops nothing outside their range.
-- KEYS: stream.
-- ARGV: their lowest and highest id; the group; all ids in order, each between spaces, or nothing if an XDEL follows.
-- Returns the id before which all of these are dropped, or nothing if the user or the server cannot trim.
--#include "../includes/ids.lua"
--#include "../includes/lists.lua"

local stream, lowest, highest, own_group, ids = KEYS[1], unpack(ARGV)

local function trim()
  if redis.acl_check_cmd and not redis.acl_check_cmd('XTRIM', stream, 'MINID', '0') then return false end
  -- This fails if the group was destroyed. It will be created again, and needs the entries that were pending.
  redis.call('XPENDING', stream, own_group, '-', '+', 1)
  local kept = highest
  for _, info in ipairs(redis.call('XINFO', 'GROUPS', stream)) do
    local group = to_map(info)
    local pending = redis.call('XPENDING', stream, group.name, '-', '+', 1)[1]
    if pending and is_before(pending[1], kept) then kept = pending[1] end
    if is_before(group['last-delivered-id'], kept) then kept = group['last-delivered-id'] end
  end
  if not is_before(lowest, kept) or redis.call('XRANGE', stream, '-', '(' .. lowest, 'COUNT', 1)[1] then return lowest end
  if type(redis.pcall('XTRIM', stream, 'MINID', '~', kept)) ~= 'number' then return false end
  local first = redis.call('XRANGE', stream, '-', highest, 'COUNT', 1)[1]
  return first and first[1] or highest
end

local first, rest = trim(), {}
local from = first and string.find(ids, ' ' .. first .. ' ', 1, true) or 1
for id in string.gmatch(string.sub(ids, from), '[^ ]+') do rest[#rest + 1] = id end
call_in_parts('XDEL', stream, rest)
return first

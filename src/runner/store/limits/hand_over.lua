--#include "records.lua"

-- A shortcut for the most common end of a limited task: the holder of a full lane passes its permit to the first task in
-- the line, which becomes the holder. The rules would have the same result, but here no task's record is rewritten.
-- Takes the lane, the entry and the id of each task that has ended, and appends the ids that it has not handled to `others`.
local function hand_over(limits, names, entries, ids, others)
  local keys, call, find, sub, decode = limits.keys, redis.call, string.find, string.sub, cmsgpack.unpack
  local lanes, removed, emptied, count, bytes_left = {}, {}, {}, 0, 1048576
  local limit, limit_name, when_full
  local stored = call('HMGET', keys.lanes, unpack(names))
  for i = 1, #names do
    -- The record is split without a pattern, which takes much longer.
    local name, entry, lane = names[i], entries[i], stored[i] or ''
    local first_end = find(lane, ' ', #entry + 2, true)
    -- A lane that this script has loaded may have changed.
    local is_holder = first_end and find(lane, entry, 1, true) == 1 and find(lane, ' ', 1, true) == #entry + 1
      and not limits.lanes[name] and bytes_left > 0
    if is_holder and not (limit and find(name, limit_name, 1, true) == 1) then
      limit_name = limit_of_lane(name)
      limit = limits.limit(limit_name)
      when_full = ' ' .. limit.burst .. ' '
    end
    local first = is_holder and sub(lane, #entry + 2, first_end - 1)
    local rest = is_holder and sub(lane, (find(lane, ' ', first_end + 1, true)))
    local record = is_holder and first ~= '' and find(rest, when_full, 1, true) == 1 and call('HGET', keys.tasks, first)
    local _, _, _, _, _, second, fields, _, other_lane = decode(record or '')
    if fields and not other_lane then
      if type(fields) == 'number' then bytes_left, removed[#removed + 1] = bytes_left - fields, first .. ' ' end
      entry, count, removed[#removed + 1] = count == 0 and limits.entry_id() or next_id(), count + 1, ids[i]
      limits.append(entry, first, fields, entry .. '\n' .. limit.numbers .. ' ' .. name .. '\n')
      lanes[2 * count - 1], lanes[2 * count] = name, entry .. ' ' .. (second or '') .. ' ' .. first .. rest
      if not second then emptied[#emptied + 1] = name end
      limit.waiting, limit.users = limit.waiting - 1, limit.users - 1
    else
      others[#others + 1] = ids[i]
    end
  end
  call_in_parts('HSET', keys.lanes, lanes)
  call_in_parts('HDEL', keys.tasks, removed)
  call_in_parts('ZREM', keys.held, emptied)
  limits.has_changed = count > 0
end

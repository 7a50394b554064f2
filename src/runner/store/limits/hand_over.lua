--#include "../includes/append.lua"
--#include "../includes/lists.lua"
--#include "entries.lua"
--#include "records.lua"

-- A shortcut for the most common end of a limited task: the holder of a full lane passes its permit to the first task in
-- the line, which becomes the holder. The rules would have the same result, but here no task's record is rewritten.
-- Takes the lane, the entry and the id of each task that has ended, and appends the ids that it has not handled to `others`.
local function hand_over(limits, names, entries, ids, others)
  local queue, find, sub, decode = limits.keys, string.find, string.sub, cmsgpack.unpack
  local stored = redis.call('HMGET', queue.lanes, unpack(names))
  -- For each lane: the first task in its line (empty if the shortcut does not apply), the end of its record, and its limit.
  local firsts, rests, limits_of, limit, limit_name, when_full = {}, {}, {}, nil, nil, nil
  for i = 1, #names do
    -- The record is split without a pattern, which takes much longer.
    local name, entry, lane = names[i], entries[i], stored[i] or ''
    local first_end = find(lane, ' ', #entry + 2, true)
    firsts[i] = ''
    -- A lane that this script has loaded may have changed.
    if first_end and find(lane, entry, 1, true) == 1 and find(lane, ' ', 1, true) == #entry + 1 and not limits.lanes[name] then
      if not (limit and find(name, limit_name, 1, true) == 1) then
        limit_name = limit_of_lane(name)
        limit = limits.limit(limit_name)
        when_full = ' ' .. limit.burst .. ' '
      end
      rests[i], limits_of[i] = sub(lane, (find(lane, ' ', first_end + 1, true))), limit
      if find(rests[i], when_full, 1, true) == 1 and not limit.coalescing then firsts[i] = sub(lane, #entry + 2, first_end - 1) end
    end
  end

  local waiting = redis.call('HMGET', queue.tasks, unpack(firsts))
  local lanes, removed, count, bytes_left = {}, {}, 0, BUDGET_BYTES
  for i = 1, #names do
    local _, _, _, _, _, second, fields, _, other_lane = decode(waiting[i] or '')
    if fields and not other_lane and bytes_left > 0 then
      local name, first, entry = names[i], firsts[i], count == 0 and limits.entry_id() or next_id(queue)
      if type(fields) == 'number' then
        bytes_left, removed[#removed + 1], fields = bytes_left - fields, first .. ' ', limits.list_fields(first, fields)
      end
      limit, count, removed[#removed + 1] = limits_of[i], count + 1, ids[i]
      append_admitted(queue, entry, first, fields, entry .. '\n' .. limit.numbers .. ' ' .. name .. '\n')
      lanes[2 * count - 1], lanes[2 * count] = name, entry .. ' ' .. (second or '') .. ' ' .. first .. rests[i]
      if not second then limits.listed[name] = false end
      limit.waiting, limit.users = limit.waiting - 1, limit.users - 1
    else
      others[#others + 1] = ids[i]
    end
  end
  call_in_parts('HSET', queue.lanes, lanes)
  call_in_parts('HDEL', queue.tasks, removed)
  limits.has_changed = count > 0
end

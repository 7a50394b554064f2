-- Moving fetched tasks out of the stream, into the lines of their limits.
--#include "../includes/lists.lua"
--#include "opened.lua"

-- How many records one call reads to find the places of tasks that arrive out of order.
local MOST_PEEKS = 1000

-- The fields of a held-back task: the first values of its entry without a permit, and then `last_fields`.
local function held_fields(stored, kept_values, last_fields)
  local fields = {}
  for i = 1, kept_values, 2 do
    if stored[i] ~= 'permit' then push_pair(fields, stored[i], stored[i + 1]) end
  end
  for i = 1, #last_fields, 2 do push_pair(fields, last_fields[i], last_fields[i + 1]) end
  return fields
end

local function is_cancelled(queue, id, batch)
  return redis.call('ZSCORE', queue.cancelled, id) or batch ~= '' and redis.call('ZSCORE', queue.cancelled, batch)
end

-- Holds back those of some fetched tasks that are new to their limits and have to wait. It leaves the others unchanged. Each
-- request has the arguments of `hold`. Returns the positions of those that it has held back, from 0.
local function hold_back_all(queue, requests)
  local limits, lanes_of, entries, indexed = limits_of(queue), {}, {}, {}
  local has_cancelled = redis.call('EXISTS', queue.cancelled) == 1

  local function has_to_wait(names)
    for _, name in ipairs(names) do
      if not limits.is_free(limits.lane(name)) then return true end
    end
  end

  local function hold(entry, consumer, id, batch, lane_list, kept_values, last_fields)
    lanes_of[lane_list] = lanes_of[lane_list] or limits.declare_all(lane_list, 'worker')
    local names = lanes_of[lane_list]
    if not has_to_wait(names) then return false end
    -- A worker may have asked for it meanwhile. It has then left the stream, or has a record.
    local pending = redis.call('XPENDING', queue.stream, queue.group, entry, entry, 1, consumer)[1]
    if not pending or pending[4] ~= 1 or limits.peek(id) or has_cancelled and is_cancelled(queue, id, batch) then return false end
    local stored = redis.call('XRANGE', queue.stream, entry, entry)[1]
    if not stored then return false end

    local task = limits.new_task(id, entry)
    task.fields = held_fields(stored[2], kept_values, last_fields)
    limits.set_lanes(task, {unpack(names)})
    if limits.advance(task) then table.insert(limits.admitted, task) end
    if task.passed == 0 then limits.lane(task.lanes[1]).just_joined = task end
    entries[#entries + 1], indexed[#indexed + 1] = entry, id .. ' ' .. entry
    return true
  end

  local held = {}
  for i, request in ipairs(requests) do
    if limits.peeks < MOST_PEEKS and hold(unpack(request)) then held[#held + 1] = i - 1 end
  end
  if not held[1] then return held end

  -- The commit can take these tasks out of their lines again.
  for _, lane in pairs(limits.lanes) do lane.just_joined = nil end
  limits.commit(true)
  redis.call('XACK', queue.stream, queue.group, unpack(entries))
  if queue.deletes then redis.call('XDEL', queue.stream, unpack(entries)) end
  redis.pcall('ZREM', queue.index, unpack(indexed))
  return held
end

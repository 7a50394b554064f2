-- Saves the records that records.lua has loaded, and deletes those that are no longer needed.
--
-- A *lane* is one key of a limit. The sorted set `limit-held` lists the lanes that have a *line* of waiting tasks. A limit's
-- `users` count the records that need it.
--#include "../includes/lists.lua"
--#include "lane_record.lua"
--#include "limit_record.lua"
--#include "task_record.lua"

local function open_writer(records)
  local writer = {}
  local keys = records.keys

  -- Encodes a table of items by name. Returns the names and values for HSET, and the names for HDEL. An item is deleted if it
  -- is false, or if `encode` returns nil.
  local function encode_all(items, encode)
    local written, deleted = {}, {}
    for name, item in pairs(items) do
      local value = item and encode(item)
      if value then
        push_pair(written, name, value)
      else
        deleted[#deleted + 1] = name
      end
    end
    return written, deleted
  end

  local function save_hash(key, items, encode)
    local written, deleted = encode_all(items, encode)
    call_in_parts('HSET', key, written)
    call_in_parts('HDEL', key, deleted)
  end

  -- Returns a task's record. Large fields are stored apart from it, so this adds them to `records.apart` for saving.
  local function prepare_task(task)
    local record, apart = encode_task(task)
    if apart then records.apart[apart_name(task.id)] = apart end
    return record
  end

  -- Writes and deletes the tasks' records, and the large fields that are stored apart from them in the same hash.
  local function save_tasks()
    local written_tasks, deleted_tasks = encode_all(records.tasks, prepare_task)
    local written_fields, deleted_fields = encode_all(records.apart, function(packed) return packed end)
    -- In this order, a record never names fields that are missing.
    call_in_parts('HSET', keys.tasks, written_fields)
    call_in_parts('HSET', keys.tasks, written_tasks)
    call_in_parts('HDEL', keys.tasks, deleted_tasks)
    call_in_parts('HDEL', keys.tasks, deleted_fields)
  end

  -- Returns a lane's record, or nil if it has nothing to remember. It also updates `limit-held` and its limit's users.
  local function prepare_lane(lane)
    -- '0' is the score with which the lane is added, and false removes it.
    local has_line_now = has_line(lane)
    if has_line_now and not lane.had_line then records.held[lane.name] = '0' end
    if lane.had_line and not has_line_now then records.held[lane.name] = false end

    local has_tasks = lane.admitted > 0 or has_line_now
    if not has_tasks then lane.postponed_until = nil end

    -- An idle lane still has to remember a rate's recent starts (`spent`), and a coalescing key's last run (`newest`).
    local is_needed = has_tasks or lane.spent > 0 or lane.newest
    if is_needed then return encode_lane(lane, records.now) end
    lane.limit.users = lane.limit.users - 1
    return nil
  end

  -- Sets the members that have a score, and removes those that have false.
  function writer.save_scores(key, scores)
    if not next(scores) then return end
    local added, removed = {}, {}
    for member, score in pairs(scores) do
      if score then
        push_pair(added, score, member)
      else
        removed[#removed + 1] = member
      end
    end
    call_in_parts('ZADD', key, added)
    call_in_parts('ZREM', key, removed)
  end

  function writer.save_records()
    save_tasks()
    -- The lanes come before the limits and `limit-held`, since saving them changes both.
    save_hash(keys.lanes, records.lanes, prepare_lane)
    save_hash(keys.limits, records.limits, encode_limit)
    writer.save_scores(keys.held, records.held)
    writer.save_scores(keys.checks, records.checks)
  end

  return writer
end

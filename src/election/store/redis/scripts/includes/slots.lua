-- The slots in which a group records its standbys. store/standbys.rs reads them too. Times are in ms.
--
-- Slot N has these fields in the term key, and the first one's name identifies the slot:
--   standby:N        its entry, `SEEN LIFETIME ID`. A newline and the metadata follow if there is any.
--   standby:N:rank   `RANK SEEN ID`, for a rank other than the default. It counts only beside the entry with that time and id,
--                    so the next standby in a slot does not inherit it. rank.lua describes `RANK`.
--
-- An entry cannot grow, since its id and its metadata run to the end. A new value needs a field of its own, as the rank has.
--#include "../../../../../lua/time.lua"
--#include "rank.lua"

-- Returns the slot at this position, which counts from 1.
local function slot_at(at) return string.format('standby:%d', at - 1) end

-- Returns the list of entries, with false for an empty slot. To save a command, it also returns the fields `ranked` and
-- `locked_out`. The slots are spelled out, because building their names would be a large part of a follower's attempt.
local function read_slots(term_key)
  local entries = redis.call('HMGET', term_key,
    'standby:0', 'standby:1', 'standby:2', 'standby:3', 'standby:4', 'standby:5', 'standby:6', 'standby:7',
    'standby:8', 'standby:9', 'standby:10', 'standby:11', 'standby:12', 'standby:13', 'standby:14', 'standby:15',
    'standby:16', 'standby:17', 'standby:18', 'standby:19', 'standby:20', 'standby:21', 'standby:22', 'standby:23',
    'standby:24', 'standby:25', 'standby:26', 'standby:27', 'standby:28', 'standby:29', 'standby:30', 'standby:31',
    'ranked', 'locked_out')
  local locked_out = table.remove(entries)
  local has_ranks = table.remove(entries)
  return entries, has_ranks, locked_out
end

-- Returns the slot with this instance's entry. Without one, it returns nil and the first empty slot.
local function find_slot(entries, id)
  local find = string.find
  local first_empty
  for at = 1, STANDBY_SLOTS do
    local entry = entries[at]
    if not entry then
      first_empty = first_empty or at
    elseif find(entry, id, 1, true) then
      -- The plain search is quick, but also finds the id within another id or in metadata.
      if entry:match('^%d+ %d+ ([^\n]+)') == id then return slot_at(at) end
    end
  end
  if first_empty then return nil, slot_at(first_empty) end
end

-- Replaces each entry that is expired or damaged with false, and returns the slots of those. After an outage, an
-- expired entry stays, since it is no sign that its standby has gone.
local function drop_expired(entries, now, after_outage)
  local match = string.match
  local dropped = {}
  for at = 1, STANDBY_SLOTS do
    if entries[at] then
      local seen, lifetime = match(entries[at], '^(%d+) (%d+) [^\n]')
      -- A damaged entry has no time left.
      local left = 0
      if seen then
        local age = now - seen
        -- The clock may have been set back, so a lifetime counts in both directions.
        if age < 0 then age = -age end
        left = lifetime - age
      end

      local is_excused = seen and after_outage
      if left <= 0 and not is_excused then
        entries[at] = false
        table.insert(dropped, slot_at(at))
      end
    end
  end
  return dropped
end

-- Returns a standby for each entry that `drop_expired` has left. Its rank is the default until `apply_rank` sets it.
-- `seen` is when the standby last wrote its entry, as text.
local function parse_standbys(entries)
  local standbys = {}
  for at = 1, STANDBY_SLOTS do
    if entries[at] then
      local slot = slot_at(at)
      local seen, id = entries[at]:match('^(%d+) %d+ ([^\n]+)')
      standbys[#standbys + 1] = {slot = slot, rank_field = slot .. ':rank', id = id, seen = seen, rank = DEFAULT_RANK}
    end
  end
  return standbys
end

-- Sets a standby's rank from the value of its `rank_field`, unless that is left from an earlier entry.
local function apply_rank(standby, text)
  local rank, seen, id = text:match('^(%d+) (%d+) (.+)')
  if seen == standby.seen and id == standby.id then standby.rank = rank end
end

-- Writes the caller's entry and any rank to this slot.
-- `caller` is the instance that waits to lead. The field `ranked` tells later scripts that this group uses ranks.
local function write_slot(term_key, slot, caller, now, lifetime)
  local seen = digits(now)
  local entry = string.format('%s %d ', seen, lifetime) .. caller.id
  if caller.metadata then entry = entry .. '\n' .. caller.metadata end
  redis.call('HSET', term_key, slot, entry)

  if caller.rank ~= DEFAULT_RANK then
    redis.call('HSET', term_key, 'ranked', '1', slot .. ':rank', caller.rank .. ' ' .. seen .. ' ' .. caller.id)
  end
end

-- Deletes the entries and ranks in these slots.
local function clear_slots(term_key, slots)
  for _, slot in ipairs(slots) do redis.call('HDEL', term_key, slot, slot .. ':rank') end
end

-- Records standbys. store/standbys.rs has the format, and follow.lua describes a caller.
--#include "../../../../../lua/time.lua"
--#include "slots.lua"
--#include "terms.lua"
--#include "successors.lua"

-- The slot with this instance's entry. Without one, it returns nil and the first empty slot.
local function find_slot(entries, id)
  local empty, find = nil, string.find
  for at = 1, STANDBY_SLOTS do
    local entry = entries[at]
    if not entry then
      empty = empty or slot_field(at)
    elseif find(entry, id, 1, true) and entry:match('^%d+ %d+ ([^\n]+)') == id then
      return slot_field(at)
    end
  end
  return nil, empty
end

local function clear_slots(term_key, fields)
  for _, field in ipairs(fields) do redis.call('HDEL', term_key, field, field .. ':rank') end
end

-- Writes the caller's entry to its own slot, to a free one, or else in place of the last standby if that ranks lower.
-- `left` is the lease's PTTL. Returns any recent request of a leader that is locked out.
local function record_standby(term_key, caller, left)
  if caller.kind == 'shards' then return end
  local now, entries, has_ranks, request = server_millis(), read_slots(term_key)
  -- The leader repeats its request, so one that is a minute old is left from a lockout that has ended.
  if request and math.abs(now - (request:match('^%d+') or 0) / 1000) > OLDEST_VOLUNTEER_MS then request = nil end
  local own, free = find_slot(entries, caller.id)
  local is_ranked = has_ranks or caller.rank ~= DEFAULT_RANK
  local keeps_expired = is_ranked and caller.after_outage
  -- Among equals, expired entries do no harm until a slot is needed. With ranks they must go now, or the group
  -- would wait for them after an outage.
  if is_ranked or not own then
    local expired = drop_expired(entries, now, keeps_expired)
    clear_slots(term_key, expired)
    free = free or expired[1]
  end
  local field = own or free
  if not field then
    local last = is_ranked and (ranked(term_key, now, keeps_expired) or {})[STANDBY_SLOTS]
    if not last or last.rank >= caller.rank then return request end
    field = last.field
  end
  -- A Go leader records no name, and the dashboard needs it.
  if not own and not redis.call('HMGET', term_key, 'name')[1] then
    redis.call('HSET', term_key, 'name', caller.name, 'kind', caller.kind)
  end
  local seen, lifetime = digits(now), math.min(caller.wait, left < 0 and LONGEST_LEASE_MS or left) + caller.ttl
  local metadata = caller.metadata == '' and '' or '\n' .. caller.metadata:sub(2)
  redis.call('HSET', term_key, field, string.format('%s %d ', seen, lifetime) .. caller.id .. metadata)
  if caller.rank ~= DEFAULT_RANK then
    redis.call('HSET', term_key, 'ranked', '1', field .. ':rank', caller.rank .. ' ' .. seen .. ' ' .. caller.id)
  end
  return request
end

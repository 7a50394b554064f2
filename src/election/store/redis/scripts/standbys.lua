-- Records standbys. store/standbys.rs has the format.
-- Takes two arguments off the end: wait (ms), and the metadata after a '=', or nothing.
--#include "term_began.lua"
local metadata = table.remove(ARGV):match('^=(.*)')
local wait = table.remove(ARGV)

-- Deletes the caller's entry and those that are expired or damaged. With `left`, the lease's PTTL, it writes the
-- caller's new entry to the first free slot.
local function update_standbys(id, ttl, left)
  if kind == 'shards' then return end
  local now, slots, own = server_millis(), {}, nil
  if left then
    local lifetime = math.min(wait, left < 0 and 86400000 or left) + ttl
    own = digits(now) .. ' ' .. digits(lifetime) .. ' ' .. id .. (metadata and '\n' .. metadata or '')
    -- A Go leader records no name, and the dashboard needs it.
    if not redis.call('HMGET', term_key, 'name')[1] then redis.call('HSET', term_key, 'name', name, 'kind', kind) end
  end
  for at = 1, 32 do slots[at] = 'standby:' .. at - 1 end
  for at, entry in ipairs(redis.call('HMGET', term_key, unpack(slots))) do
    local seen, lifetime, standby = (entry or ''):match('^(%d+) (%d+) ([^\n]+)')
    local is_free = not seen or standby == id or math.abs(now - seen) >= tonumber(lifetime)
    if is_free and own then
      redis.call('HSET', term_key, slots[at], own)
      own = nil
    elseif is_free and entry then
      redis.call('HDEL', term_key, slots[at])
    end
  end
end

-- Follows term_began.lua, precedes acquire.lua and takes its last argument. store/standbys.rs has the format.
local wait = tonumber(table.remove(ARGV))

-- Deletes the caller's entry and those that are expired or damaged. With `left`, the lease's PTTL, it writes the
-- caller's new entry to the first free slot.
local function update_standbys(id, ttl, left)
  if kind == 'shards' then return end
  local now, slots, own = time_in(0), {}, nil
  if left then
    local lifetime = math.min(wait, left < 0 and 86400000 or left) + ttl
    own = text(now) .. ' ' .. text(lifetime) .. ' ' .. id .. (metadata and '\n' .. metadata or '')
    -- A Go leader records no name, and the dashboard needs it.
    if not redis.call('HMGET', KEYS[2], 'name')[1] then redis.call('HSET', KEYS[2], 'name', name, 'kind', kind) end
  end
  for at = 1, 32 do slots[at] = 'standby:' .. at - 1 end
  for at, entry in ipairs(redis.call('HMGET', KEYS[2], unpack(slots))) do
    local seen, lifetime, standby = (entry or ''):match('^(%d+) (%d+) ([^\n]+)')
    local is_free = not seen or standby == id or math.abs(now - seen) >= tonumber(lifetime)
    if is_free and own then
      redis.call('HSET', KEYS[2], slots[at], own)
      own = nil
    elseif is_free and entry then
      redis.call('HDEL', KEYS[2], slots[at])
    end
  end
end


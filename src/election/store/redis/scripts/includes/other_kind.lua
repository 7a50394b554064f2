-- A task runner and a plain elector cannot share a group, since only one of them would do its work. The group belongs to the
-- *kind* in its record, for as long as an instance of that kind holds the lease or stands by. Times are in ms.
--
-- The field `refused` is `UNTIL ID`: the last instance of the other kind, and when it counts as gone (µs).
--#include "../../../../../lua/time.lua"
--#include "slots.lua"

-- Whether the recorded holder's lease lasts, or a standby is alive. A Go leader records no kind, so it does not count.
local function has_live_instance(term_key, now)
  local expiry, ttl = unpack(redis.call('HMGET', term_key, 'until', 'ttl'))
  local left = (tonumber(expiry) or 0) - now
  -- More than its ttl is left only if the clock was set back.
  if left > 0 and left <= (tonumber(ttl) or 0) then return true end

  local entries = read_slots(term_key)
  drop_expired(entries, now)
  return #parse_standbys(entries) > 0
end

-- Returns the script's reply if the group belongs to the other kind, and otherwise nothing.
local function refuse_other_kind(term_key, caller)
  if caller.kind == 'shards' then return end
  local kind = redis.call('HMGET', term_key, 'kind')[1]
  if not kind or (kind == 'queue') == (caller.kind == 'queue') then return end

  local now = server_millis()
  if has_live_instance(term_key, now) then
    -- The caller tries again after `wait`, and that attempt may take up to a call limit.
    local gone_at = now + caller.wait + 3000
    redis.call('HSET', term_key, 'refused', digits(gone_at * 1000) .. ' ' .. caller.id)
    return {'other_kind'}
  end
  -- The kind changes before a win, so that the caller's own entry as a standby does not keep it out.
  redis.call('HSET', term_key, 'kind', caller.kind)
  redis.call('HDEL', term_key, 'refused')
end

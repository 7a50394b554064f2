-- The rest of an attempt, if no other instance holds the lease. follow.lua describes a caller.
--#include "../../../../../lua/time.lua"
--#include "follow.lua"
--#include "reserve.lua"
--#include "slots.lua"
--#include "standbys.lua"
--#include "term_began.lua"

-- Deletes the entry of a caller that wins, and the expired ones. Returns how many standbys remain.
local function remove_standby(term_key, caller, now)
  if caller.kind == 'shards' then return end
  local entries, count = read_slots(term_key), 0
  clear_slots(term_key, drop_expired(entries, now))
  local own = find_slot(entries, caller.id)
  clear_slots(term_key, {own})
  for _, entry in ipairs(entries) do
    if entry then count = count + 1 end
  end
  return own and count - 1 or count
end

-- A user who may acquire, but not renew or release, must not win: it would lead for one ttl again and again, and keep
-- the lease from other instances. So the commands for that are tried here. DEL comes before PEXPIRE, so that an old
-- lease of this instance does not last longer if the user may not write the new one.
local function clear_lease(lease, ttl)
  redis.call('PTTL', lease)
  redis.call('DEL', lease)
  redis.call('PEXPIRE', lease, ttl)
end

-- Wins the lease, which is free or is this instance's own, and returns the script's reply. A free lease can be reserved
-- for a better standby. Strict mode passes the function of park.lua, so that other groups need not send it.
local function acquire(lease, term_key, caller, holder, park)
  local id, ttl, parked_id = caller.id, caller.ttl, 'hold/' .. caller.id
  if holder then shorten(lease, term_key, holder) end

  local term = redis.call(
    'HMGET', term_key, 'token', 'holder', 'attempt', 'lineage', 'until', 'replicas', 'longest')
  local last_token, last_holder, last_attempt = term[1] or '0', term[2], tonumber(term[3]) or 0

  -- The instance has moved on to a later attempt. If this one won now, nobody would know of its term.
  if (last_holder == id or last_holder == parked_id) and tonumber(caller.attempt) <= last_attempt then
    return {'ghost'}
  end

  -- Lua's numbers are exact up to 2^53 - 1. Tokens above that could repeat.
  if not string.find(last_token, '^%d+$') or tonumber(last_token) >= 9007199254740991 then
    return redis.error_reply('INVALID field token of ' .. term_key .. ' is not a number below 2^53 - 1; '
      .. 'set it to the last token in use, or delete the field if that is lost')
  end
  local now_us = server_micros()
  local now_ms = math.floor(now_us / 1000)
  local token = math.max(last_token + 1, now_us, caller.floor + 1)
  if token >= 9007199254740991 then
    return redis.error_reply('INVALID no token below 2^53 - 1 is left for ' .. term_key .. '; '
      .. 'set its field token to the last token in use, and restart instances that saw a larger one')
  end

  local refused, data_set
  if park then
    refused, data_set = park(lease, term_key, caller, holder, term, now_ms)
    if refused then return refused end
  end

  if not holder then
    local is_known, gives_way = pcall(is_reserved, lease, term_key, caller, last_token, now_ms)
    if is_known and gives_way then
      pcall(record_standby, term_key, caller, 50)
      -- The reply looks like a lease without a leader that ends in 50 ms, so the caller soon tries again.
      return {'held', 'hold/', 50, ''}
    end
  end

  local since = digits(now_us)
  token = digits(token)
  clear_lease(lease, ttl)
  -- A damaged record must not stop the election.
  local is_counted, standbys = pcall(remove_standby, term_key, caller, now_ms)
  pcall(record_term, term_key, caller, token, since, is_counted and standbys or 0)
  -- The term is written first, so that a missing right never leaves a lease without a term.
  redis.call('HSET', term_key, 'token', token, 'holder', id, 'since', since, 'ttl', ttl, 'attempt', caller.attempt)
  if park then
    redis.call('HSET', term_key, 'until', digits(now_ms + ttl), 'replicas', caller.replicas, 'longest', digits(caller.longest))
    if caller.replicas > 0 then redis.call('HSET', term_key, 'unconfirmed', token) end
  elseif term[4] or term[5] or term[6] or term[7] then
    -- Strict mode has left `lineage`, `until`, `replicas` or `longest`. This instance is not strict, so the next one that is
    -- must park the lease first.
    redis.call('HDEL', term_key, 'lineage', 'syncs', 'until', 'replicas', 'longest')
  end
  if caller.metadata ~= '' then redis.call('HSET', term_key, 'metadata', caller.metadata:sub(2), 'metadata_by', id) end
  redis.call('SET', lease, id, 'PX', ttl)
  return {'won', token, since, data_set}
end

-- The rest of an attempt, if no other instance holds the lease. Start at `acquire`, at the end of this file.
-- follow.lua describes a caller.
--#include "../../../../../lua/time.lua"
--#include "follow.lua"
--#include "reserve.lua"
--#include "slots.lua"
--#include "standbys.lua"
--#include "term_began.lua"

-- The term key before this attempt, by field name. A missing field is false.
local function read_last(term_key)
  local names = {'token', 'holder', 'since', 'attempt', 'terms', 'runs', 'ranked', 'unstable', 'floor',
    'lineage', 'until', 'replicas', 'longest'}
  local last = {}
  for at, value in ipairs(redis.call('HMGET', term_key, unpack(names))) do last[names[at]] = value end
  return last
end

-- Whether the caller has moved on to a later attempt. If this one won now, nobody would know of its term.
local function is_outdated(caller, last)
  local is_own = last.holder == caller.id or last.holder == 'hold/' .. caller.id
  return is_own and tonumber(caller.attempt) <= (tonumber(last.attempt) or 0)
end

-- Returns the new term's fencing token, or nil and the reason why there is none.
local function next_token(term_key, last_token, floor, now_us)
  -- Lua's numbers are exact up to 2^53 - 1. Tokens above that could repeat.
  local limit = TOKEN_LIMIT
  if not last_token:find('^%d+$') or tonumber(last_token) >= limit then
    return nil, 'field token of ' .. term_key .. ' is not a number below 2^53 - 1; '
      .. 'set it to the last token in use, or delete the field if that is lost'
  end
  local token = math.max(last_token + 1, now_us, floor + 1)
  if token >= limit then
    return nil, 'no token below 2^53 - 1 is left for ' .. term_key .. '; '
      .. 'set its field token to the last token in use, and restart instances that saw a larger one'
  end
  return digits(token)
end

-- If a better standby should get the free lease, records the caller as a standby and returns the script's reply.
local function give_way(lease, term_key, caller, last, now_ms)
  -- A damaged record must not stop the election.
  local ok, reserved = pcall(reserve, lease, term_key, caller, last, now_ms)
  if not (ok and reserved) then return end
  pcall(record_standby, term_key, caller, RESERVED_RETRY_MS)
  -- The reply looks like a lease without a leader that is about to end, so the caller soon tries again.
  return {'held', 'hold/', RESERVED_RETRY_MS, ''}
end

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

-- Deletes the caller's own lease, which is left if the reply to an earlier win was lost.
--
-- On a free lease this changes nothing, but still checks the permissions to renew and release. A user without them must not
-- win: it would lead for one ttl again and again, and keep the lease from other instances. DEL comes before PEXPIRE, so that
-- a refused attempt cannot extend the old lease.
local function drop_own_lease(lease, ttl)
  redis.call('PTTL', lease)
  redis.call('DEL', lease)
  redis.call('PEXPIRE', lease, ttl)
end

-- Writes the new term to the term key, and adds it to the history.
local function write_term(term_key, caller, last, token, since, now_ms)
  -- A damaged record must not stop the election.
  local ok, standbys = pcall(remove_standby, term_key, caller, now_ms)
  pcall(record_term, term_key, caller, last, token, since, ok and standbys or 0)

  local id, ttl = caller.id, caller.ttl
  redis.call('HSET', term_key, 'token', token, 'holder', id, 'since', since, 'ttl', ttl, 'attempt', caller.attempt)
  -- Only a strict caller has a number of replicas.
  if caller.replicas then
    redis.call('HSET', term_key, 'until', digits(now_ms + ttl), 'replicas', caller.replicas, 'longest', digits(caller.longest))
    if caller.replicas > 0 then redis.call('HSET', term_key, 'unconfirmed', token) end
  elseif last.lineage or last['until'] or last.replicas or last.longest then
    -- Strict mode has left these fields. This instance is not strict, so the next one that is must park the lease first.
    redis.call('HDEL', term_key, 'lineage', 'syncs', 'until', 'replicas', 'longest')
  end
  if caller.metadata ~= '' then redis.call('HSET', term_key, 'metadata', caller.metadata:sub(2), 'metadata_by', id) end
end

-- Tries to win the lease, which is free or is the caller's own, and returns the script's reply.
-- Strict mode passes the function of park.lua, so that other groups need not send it.
local function acquire(lease, term_key, caller, holder, park)
  if holder then shorten(lease, term_key, holder) end
  local last = read_last(term_key)
  if is_outdated(caller, last) then return {'ghost'} end

  local now_us = server_micros()
  local now_ms = math.floor(now_us / 1000)
  local floor = math.max(caller.floor, tonumber(last.floor) or 0)
  local token, problem = next_token(term_key, last.token or '0', floor, now_us)
  if not token then return redis.error_reply('INVALID ' .. problem) end

  local refusal, data_set
  if park then refusal, data_set = park(lease, term_key, caller, holder, last, now_ms) end
  if not refusal and not holder then refusal = give_way(lease, term_key, caller, last, now_ms) end
  if refusal then return refusal end

  local since = digits(now_us)
  drop_own_lease(lease, caller.ttl)
  -- The term is written first, so that a missing permission never leaves a lease without a term.
  write_term(term_key, caller, last, token, since, now_ms)
  if redis.call('SET', lease, caller.id, 'NX', 'PX', caller.ttl) then return {'won', token, since, data_set} end
  -- Only a server that does not run scripts atomically gets here.
  return redis.error_reply('ERR another client took the lease during the script')
end

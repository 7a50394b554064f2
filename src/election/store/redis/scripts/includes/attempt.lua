-- An attempt to win the lease. Its caller is a table of:
--   id, ttl (ms), rank   the instance's own
--   floor                the highest token that it has seen
--   attempt              the number of this attempt
--   wait (ms)            the longest time until its next attempt
--   metadata             its metadata after a '=', or an empty string
--   name, kind           the group's
--   after_outage         whether its calls were failing a moment ago, sent as a '!' after the rank
-- In strict mode it also has the longest ttl (ms) and the number of replicas.
--#include "../../../../../lua/time.lua"
--#include "check_write.lua"
--#include "held.lua"
--#include "term_began.lua"
--#include "standbys.lua"

local function new_caller(id, ttl, floor, attempt, rank, wait, metadata, name, kind, longest, replicas)
  return {id = id, ttl = ttl, floor = floor, attempt = attempt, rank = rank:match('%d*'), wait = wait,
    after_outage = rank:sub(-1) == '!', metadata = metadata, name = name, kind = kind, longest = longest,
    replicas = replicas}
end

-- Shortens the lease to the ttl with which its holder renews it, or to the longest ttl if it is parked. By then its
-- holder's own deadline has passed. More time is left only if the server's clock was set back or somebody removed the
-- expiry; after a crash of the holder, nobody could lead in all that time. A Go instance records no ttl.
local function shorten(lease, term_key, holder)
  local term = redis.call('HMGET', term_key, 'holder', 'ttl', 'longest', 'until')
  local limit = tonumber(term[is_parked(holder) and 3 or 2])
  local left = redis.call('PTTL', lease)
  if term[1] ~= holder or not limit or (left >= 0 and left <= limit) then return end
  redis.call('PEXPIRE', lease, digits(limit))
  if term[4] then redis.call('HSET', term_key, 'until', digits(server_millis() + limit)) end
end

-- Records the caller as a standby, and says who holds the lease. A failure to record it must not stop the election.
local function stand_by(lease, term_key, caller, holder)
  pcall(update_standbys, term_key, caller, redis.call('PTTL', lease))
  return held(lease, term_key, holder)
end

-- A user who may acquire, but not renew or release, must not win: it would lead for one ttl again and again, and keep
-- the lease from other instances. So the commands for that are tried here. DEL comes before PEXPIRE, so that an old
-- lease of this instance does not last longer if the user may not write the new one.
local function clear_lease(lease, ttl)
  redis.call('PTTL', lease)
  redis.call('DEL', lease)
  redis.call('PEXPIRE', lease, ttl)
end

-- Wins the lease if nobody holds it, or if it is an old lease of this instance, and returns the script's reply. A
-- caller that does not win is recorded as a standby. A free lease can be reserved for a better standby.
-- Strict mode passes the function of park.lua, so that other groups need not send it.
local function acquire(lease, term_key, caller, park)
  local refused = check_write(term_key)
  if refused then return refused end

  local id, ttl, parked_id = caller.id, caller.ttl, 'hold/' .. caller.id
  local holder = redis.call('GET', lease)
  if holder then shorten(lease, term_key, holder) end
  local is_parked_by_us = park and holder == parked_id
  if holder and holder ~= id and not is_parked_by_us then return stand_by(lease, term_key, caller, holder) end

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
      .. 'set it to the last token in use, or delete the key if that is lost')
  end
  local now_us = server_micros()
  local now_ms = math.floor(now_us / 1000)
  local token = math.max(last_token + 1, now_us, caller.floor + 1)
  if token >= 9007199254740991 then
    return redis.error_reply('INVALID no token below 2^53 - 1 is left for ' .. term_key .. '; '
      .. 'set its field token to the last token in use, and restart instances that saw a larger one')
  end

  local data_set
  if park then
    refused, data_set = park(lease, term_key, caller, holder, term, now_ms)
    if refused then return refused end
  end

  if not holder then
    local is_known, gives_way = pcall(is_reserved, lease, term_key, caller, last_token, now_ms)
    if is_known and gives_way then
      pcall(update_standbys, term_key, caller, 50)
      return {'held', 'hold/', 50, ''}
    end
  end

  clear_lease(lease, ttl)
  -- A damaged record must not stop the election.
  local is_counted, standbys = pcall(update_standbys, term_key, caller)
  pcall(record_term, term_key, caller, digits(token), digits(now_us), is_counted and standbys or 0)
  -- The term is written first, so that a missing right never leaves a lease without a term.
  redis.call('HSET', term_key,
    'token', digits(token), 'holder', id, 'since', digits(now_us), 'ttl', ttl, 'attempt', caller.attempt)
  if park then
    redis.call('HSET', term_key, 'until', digits(now_ms + ttl), 'replicas', caller.replicas, 'longest', caller.longest)
    if caller.replicas ~= '0' then redis.call('HSET', term_key, 'unconfirmed', digits(token)) end
  elseif term[4] or term[5] or term[6] or term[7] then
    -- This instance is not strict, so the next one that is strict must park the lease first.
    redis.call('HDEL', term_key, 'lineage', 'syncs', 'until', 'replicas', 'longest')
  end
  if caller.metadata ~= '' then redis.call('HSET', term_key, 'metadata', caller.metadata:sub(2), 'metadata_by', id) end
  redis.call('SET', lease, id, 'PX', ttl)
  return {'won', digits(token), digits(now_us), data_set}
end

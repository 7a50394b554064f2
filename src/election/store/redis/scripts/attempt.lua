-- Wins the lease if nobody holds it, or if it is an old lease of this instance. In strict mode it may park the lease
-- instead. A caller that does not win is recorded as a standby. A free lease can be reserved for a better standby.
-- KEYS: lease, term. ARGV: id, ttl (ms), floor, attempt; in strict mode also the longest ttl (ms) and the number of
-- replicas; then the rank, wait (ms), the metadata after a '=' or nothing, and the arguments of term_began.lua.
--#include "prelude.lua"
--#include "data_set.lua"
--#include "term_began.lua"
--#include "standbys.lua"

-- Shortens the lease to the ttl with which its holder renews it, or to the longest ttl if it is parked. By then its
-- holder's own deadline has passed. More time is left only if the server's clock was set back or somebody removed the
-- expiry; after a crash of the holder, nobody could lead in all that time. A Go instance records no ttl.
local function shorten(holder)
  local term = redis.call('HMGET', term_key, 'holder', 'ttl', 'longest', 'until')
  local limit = tonumber(term[is_parked(holder) and 3 or 2])
  local left = redis.call('PTTL', lease)
  if term[1] ~= holder or not limit or (left >= 0 and left <= limit) then return end
  redis.call('PEXPIRE', lease, digits(limit))
  if term[4] then redis.call('HSET', term_key, 'until', digits(server_millis() + limit)) end
end

-- Records the caller as a standby, and says who holds the lease. A failure to record it must not stop the election.
local function stand_by(caller, holder)
  pcall(update_standbys, caller, redis.call('PTTL', lease))
  return held(holder)
end

local refused = check_write()
if refused then return refused end

local id, ttl, floor, attempt, own_longest, replicas = unpack(ARGV, 1, #ARGV - 3)
local rank, wait, marked_metadata = unpack(ARGV, #ARGV - 2)
local metadata = marked_metadata:match('^=(.*)')
local caller = {id = id, ttl = ttl, wait = wait, rank = rank, metadata = metadata}
local strict, parked_id = own_longest ~= nil, 'hold/' .. id
local holder = redis.call('GET', lease)
if holder then shorten(holder) end
local is_parked_by_us = strict and holder == parked_id
if holder and holder ~= id and not is_parked_by_us then return stand_by(caller, holder) end

local term = redis.call(
  'HMGET', term_key, 'token', 'holder', 'attempt', 'lineage', 'until', 'replicas', 'longest')
local last_token, last_holder, last_attempt = term[1] or '0', term[2], tonumber(term[3]) or 0

-- The instance has moved on to a later attempt. If this one won now, nobody would know of its term.
if (last_holder == id or last_holder == parked_id) and tonumber(attempt) <= last_attempt then return {'ghost'} end

-- Lua's numbers are exact up to 2^53 - 1. Tokens above that could repeat.
if not string.find(last_token, '^%d+$') or tonumber(last_token) >= 9007199254740991 then
  return redis.error_reply('INVALID field token of ' .. term_key .. ' is not a number below 2^53 - 1; '
    .. 'set it to the last token in use, or delete the key if that is lost')
end
local now_us = server_micros()
local now_ms = math.floor(now_us / 1000)
local token = math.max(last_token + 1, now_us, floor + 1)
if token >= 9007199254740991 then
  return redis.error_reply('INVALID no token below 2^53 - 1 is left for ' .. term_key .. '; '
    .. 'set its field token to the last token in use, and restart instances that saw a larger one')
end

-- For how long the lease must be parked before an instance can win it, in milliseconds.
local parked_for, data_set, longest = 0
if strict then
  data_set = read_data_set(replicas)
  if type(data_set) == 'table' then return data_set end
  local is_known = term[4] == data_set
  if is_parked_by_us and is_known then return stand_by(caller, holder) end
  -- The last holder may have known of a longer ttl than this instance does.
  longest = math.max(own_longest, tonumber(term[7]) or 0)
  if is_parked_by_us then
    -- Too few replicas acknowledged the parked lease in time. It is written again for the rest of its time.
    parked_for = redis.call('PTTL', lease)
    if parked_for < 1 then parked_for = longest end
  elseif not is_known then
    -- This data set may lack a lease that was won in another one, also if it has an old lease of this instance.
    parked_for = longest
  elseif not holder and last_holder ~= id then
    -- If the lease vanished before its expiry, its holder may still lead. Only the holder itself knows that it does
    -- not.
    parked_for = math.min((tonumber(term[5]) or 0) - now_ms, longest)
  end
end

if not holder and parked_for <= 0 then
  local is_known, gives_way = pcall(is_reserved, caller, last_token, now_ms)
  if is_known and gives_way then
    pcall(update_standbys, caller, 50)
    return {'held', 'hold/', 50, ''}
  end
end

-- A user who may acquire, but not renew or release, must not win: it would lead for one ttl again and again, and keep
-- the lease from other instances. So the commands for that are tried here. DEL comes before PEXPIRE, so that an old
-- lease of this instance does not last longer if the user may not write the new one.
redis.call('PTTL', lease)
redis.call('DEL', lease)
redis.call('PEXPIRE', lease, ttl)

-- The term is written first, so that a missing right never leaves a lease without a term.
if parked_for > 0 then
  redis.call('HSET', term_key, 'holder', parked_id, 'attempt', attempt, 'until', digits(now_ms + parked_for),
    'replicas', replicas, 'longest', digits(longest))
  redis.call('SET', lease, parked_id, 'PX', digits(parked_for))
  -- Its confirmation can extend the parked lease to the longest ttl.
  pcall(update_standbys, caller, longest)
  return {'parked', parked_id, parked_for, term[4] ~= data_set and data_set or nil}
end
-- A damaged record must not stop the election.
pcall(record_term, digits(token), digits(now_us), id)
pcall(update_standbys, caller)
redis.call(
  'HSET', term_key, 'token', digits(token), 'holder', id, 'since', digits(now_us), 'ttl', ttl, 'attempt', attempt)
if strict then
  redis.call('HSET', term_key, 'until', digits(now_ms + ttl), 'replicas', replicas, 'longest', own_longest)
elseif term[4] or term[5] or term[6] or term[7] then
  -- This instance is not strict, so the next one that is strict must park the lease first.
  redis.call('HDEL', term_key, 'lineage', 'until', 'replicas', 'longest')
end
if metadata then redis.call('HSET', term_key, 'metadata', metadata, 'metadata_by', id) end
redis.call('SET', lease, id, 'PX', ttl)
return {'won', digits(token), digits(now_us), data_set}

-- Puts back a lease that the server has lost, its record and its job's progress, so that its leader keeps the term. After
-- its deadline, a job that still runs *takes the lease back* this way. includes/loss.lua has the rules.
-- KEYS: lease, term.
-- ARGV: whether the caller's deadline has ever lapsed (1 or 0); the field `lost_at` of a parking to end, or ''; the three
-- fields of includes/progress.lua; the fields of a caller, which includes/follow.lua describes. Its floor is its term's token.
-- Returns 'renewed', 0, and what `describe_data_set` returns or else any `lost_at`; 'vacant'; 'undated'; or what
-- includes/held.lua returns.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/claim.lua"
--#include "includes/follow.lua"
--#include "includes/held.lua"
--#include "includes/loss.lua"
--#include "includes/new_term.lua"
--#include "includes/progress.lua"
--#include "includes/quorum.lua"

local lease, term_key = unpack(KEYS)
local has_lapsed = ARGV[1] == '1'
local parking, saved, checkpoint, period = unpack(ARGV, 2)
local caller = new_caller(ARGV[#ARGV], unpack(ARGV, 6, #ARGV - 1))
local token = digits(caller.floor)

-- Whether this holder has only taken the lease back for an earlier term, while the caller's own lease is valid.
local function prevails_over(holder)
  local last = read_last_term(term_key)
  return not has_lapsed and last.holder == holder and last.taken_back == last.token
    and (tonumber(last.token) or math.huge) < caller.floor
end

-- Whether the record has neither a later term nor the end of this one, and the lease is parked or is being taken back.
local function may_restore(last, now)
  if math.max(tonumber(last.token) or 0, tonumber(last.floor) or 0) > caller.floor then return false end

  local is_recorded = last.token == token
  if is_recorded and (last.holder ~= caller.id or last['until'] == '0') then return false end
  if has_lapsed or caller.is_ephemeral and not last.token then return true end

  local has_vanished = is_recorded and (tonumber(last['until']) or 0) > now
  return has_vanished or (tonumber(last.lost_at) or 0) + caller.ttl > now
end

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
local is_replacing = holder and holder ~= caller.id
if is_replacing and not prevails_over(holder) then return held(lease, term_key, holder) end

refused = note_loss(term_key, caller)
if refused then return refused end

local last = read_last_term(term_key)
local now_us = server_micros()
local now = math.floor(now_us / 1000)
if not may_restore(last, now) then
  if holder then return held(lease, term_key, holder) end
  return {'vacant'}
end

local data_set
if caller.replicas then data_set, refused = check_replicas(term_key, caller.replicas, caller.longest) end
if refused then return refused end

if last.token == token then
  -- An instance of the other mode may have recorded its settings meanwhile.
  write_strictness(term_key, caller, last)
else
  -- A token is usually the time at which its term began.
  local since = digits(math.min(caller.floor, now_us))
  write_term(term_key, caller, {token = token, since = since, now_ms = now, last = last})
end
write_progress(term_key, token, saved, checkpoint, period)
redis.call('SET', lease, caller.id, 'PX', caller.ttl)
redis.call('HSET', term_key, 'until', digits(now + caller.ttl))
local server = claimed_id(caller.claim)
if server then redis.call('HSET', term_key, 'server', server) end

local lost_at = last.lost_at
if lost_at or last.token ~= token then redis.call('HSET', term_key, 'last_loss', digits(now)) end
if has_lapsed then
  -- A later leader's lease may still be valid, and may have a longer ttl.
  redis.call('HSET', term_key, 'taken_back', token, 'ttl', digits(math.max(caller.ttl, tonumber(last.ttl) or 0)))
elseif lost_at == parking then
  redis.call('HDEL', term_key, 'lost_at', 'created')
  lost_at = false
end
return {'renewed', 0, describe_data_set(data_set) or tonumber(lost_at)}

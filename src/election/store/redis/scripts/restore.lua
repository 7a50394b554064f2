-- Puts back a lease that the server has lost, its record and its checkpoint, so that its leader keeps the term.
-- includes/loss.lua has the rules.
-- KEYS: lease, term.
-- ARGV: whether the lease has expired (1 or 0); the two fields of includes/checkpoint.lua, which are empty without a
-- checkpoint; the fields of a caller, which includes/follow.lua describes. Its floor is the token of its term.
-- Returns 'renewed', 0 and what `describe_data_set` returns; 'vacant'; or what includes/held.lua returns.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/checkpoint.lua"
--#include "includes/follow.lua"
--#include "includes/held.lua"
--#include "includes/loss.lua"
--#include "includes/new_term.lua"
--#include "includes/quorum.lua"

local lease, term_key = unpack(KEYS)
local has_expired = ARGV[1] == '1'
local saved, checkpoint = ARGV[2], ARGV[3]
local caller = new_caller(unpack(ARGV, 4))
local token = digits(caller.floor)

-- Whether the lease is parked, and the record has neither a later term nor the end of this one. A lease that has expired
-- need not be parked, but only its own record shows that no later term has begun.
local function may_restore(last, now)
  if math.max(tonumber(last.token) or 0, tonumber(last.floor) or 0) > caller.floor then return false end

  local is_recorded = last.token == token
  if is_recorded and (last.holder ~= caller.id or last['until'] == '0') then return false end
  if has_expired then return is_recorded end

  if caller.is_ephemeral and not last.token then return true end

  local has_vanished = is_recorded and (tonumber(last['until']) or 0) > now
  return has_vanished or (tonumber(last.lost_at) or 0) + caller.ttl > now
end

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
if holder and holder ~= caller.id then return held(lease, term_key, holder) end

note_loss(term_key, caller)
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
if saved ~= '' then write_checkpoint(term_key, saved, checkpoint, token) end
redis.call('SET', lease, caller.id, 'PX', caller.ttl)
record_lease(term_key, caller, now)
return {'renewed', 0, describe_data_set(data_set)}

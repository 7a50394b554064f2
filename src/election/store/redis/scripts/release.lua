-- Deletes the lease, if this id holds it with this token, or ends the wait for it if it has vanished or expired.
-- Then wakes the successor, or else all followers.
-- KEYS: lease, term.
-- ARGV: id, token, whether to notify the followers (1 or 0), why the term has ended, the claim of includes/claim.lua.
-- Returns 'handed' if it has woken a successor; 'released', and any error of PUBLISH; 'vacant'; or what
-- includes/held.lua returns.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/claim.lua"
--#include "includes/held.lua"
--#include "includes/skip_tokens.lua"
--#include "includes/term_ended.lua"
--#include "includes/wake.lua"
--#include "includes/turn.lua"
--#include "includes/term_key.lua"

local lease, term_key = unpack(KEYS)
local id, token, notify, reason, claim = unpack(ARGV)

-- This only tests that the server accepts writes, which a replica does not.
local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
local term = read_fields(term_key, {'token', 'holder', 'until', 'since', 'floor', 'server', 'lost_at'})

-- A late release of an earlier term has another token, so it cannot end a later term of the same instance.
local is_own_lease = holder == id and term.token == token
if holder and not is_own_lease then return held(lease, term_key, holder) end

-- Other instances wait until the recorded expiry. This term has ended, so they need not.
local is_own_term = term.holder == id and term.token == token
local expiry = is_own_term and tonumber(term['until']) or 0
if expiry > 0 then redis.call('HSET', term_key, 'until', '0') end

if not holder and expiry == 0 then return {'vacant'} end
redis.call('DEL', lease)
-- After an outage, monitors need a date from which to expect the instances back.
if not holder and is_other_server(claim, term.server) then
  local _, id_age = claimed_past(claim)
  local lost_at = id_age and math.max(tonumber(term.lost_at) or 0, server_millis() - id_age)
  if lost_at then redis.call('HSET', term_key, 'server', claimed_id(claim), 'lost_at', digits(lost_at)) end
end

-- The lease is free. A damaged record must not fail the release.
pcall(record_end, term_key, token, term.since, reason, not holder and expiry * 1000)
if reason == 'stepped_down' then pcall(give_turn, term_key, token) end

local has_woken = false
if notify == '1' then
  local ok, is_listening = pcall(wake_best, lease, term_key, token)
  has_woken = ok and is_listening
end

-- raise_floor.lua has left this field, so that the leader could keep its token until now.
if term.floor then
  if (tonumber(term.floor) or 0) > tonumber(token) then skip_tokens(term_key, term.floor, id) end
  redis.call('HDEL', term_key, 'floor')
end

if has_woken then return {'handed'} end
if notify == '1' then
  -- A user without the right to publish can still release. The followers then notice it later.
  local published = redis.pcall('PUBLISH', lease .. ':wake', token)
  if type(published) == 'table' then return {'released', published.err} end
end
return {'released'}

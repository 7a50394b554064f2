-- Deletes the lease, if this id holds it with this token. Then wakes the successor, or else all followers.
-- KEYS: lease, term.
-- ARGV: id, token, whether to notify the followers (1 or 0), why the term has ended.
-- Returns 'handed' if it has woken a successor; 'released', and any error of PUBLISH; 'vacant'; or what
-- includes/held.lua returns.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"
--#include "includes/held.lua"
--#include "includes/skip_tokens.lua"
--#include "includes/term_ended.lua"
--#include "includes/wake.lua"
--#include "includes/turn.lua"

local lease, term_key = unpack(KEYS)
local id, token, notify, reason = unpack(ARGV)

local function wake_successor()
  for _, standby in ipairs(ranked(term_key, server_millis()) or {}) do
    if wake(lease, standby.id, token) then return true end
  end
end

local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
local term = redis.call('HMGET', term_key, 'token', 'holder', 'until', 'since', 'floor')

-- A late release of an earlier term has another token, so it cannot end a later term of the same instance.
if holder and (holder ~= id or term[1] ~= token) then return held(lease, term_key, holder) end
-- In strict mode other instances wait until the recorded expiry. This term has ended, so they need not.
if term[1] == token and term[2] == id and term[3] then redis.call('HSET', term_key, 'until', '0') end
if not holder then return {'vacant'} end

redis.call('DEL', lease)
pcall(record_end, term_key, token, term[4], reason)
if reason == 'stepped_down' then pcall(give_turn, term_key, token) end
local has_woken = notify == '1' and select(2, pcall(wake_successor)) == true
-- raise_floor.lua has left this field, which older versions do not read.
if term[5] then
  if (tonumber(term[5]) or 0) > tonumber(token) then skip_tokens(term_key, term[5], id) end
  redis.call('HDEL', term_key, 'floor')
end
if has_woken then return {'handed'} end
-- A user without the right to publish can still release. The followers then notice it later.
local published = notify == '1' and redis.pcall('PUBLISH', lease .. ':wake', token)
return {'released', type(published) == 'table' and published.err or nil}

-- Deletes the lease, if this id holds it with this token. Then wakes the successor, or else all followers.
-- KEYS: lease, term. ARGV: id, token, whether to notify the followers (1 or 0).
--#include "prelude.lua"
--#include "term_ended.lua"
--#include "successors.lua"

local function wake_successor(token)
  local now = server_millis()
  for _, standby in ipairs((ranked(read_slots(now), now))) do
    if wake(standby.id, token) then return true end
  end
end

local refused = check_write()
if refused then return refused end

local id, token, notify = unpack(ARGV)
local holder = redis.call('GET', lease)
local term = redis.call('HMGET', term_key, 'token', 'holder', 'until')

-- A late release of an earlier term has another token, so it cannot end a later term of the same instance.
if holder and (holder ~= id or term[1] ~= token) then return held(holder) end
-- In strict mode other instances wait until the recorded expiry. This term has ended, so they need not.
if term[1] == token and term[2] == id and term[3] then redis.call('HSET', term_key, 'until', '0') end
if not holder then return {'vacant'} end

redis.call('DEL', lease)
pcall(record_end, token)
if notify == '1' and select(2, pcall(wake_successor, token)) == true then return {'handed'} end
-- A user without the right to publish can still release. The followers then notice it later.
local published = notify == '1' and redis.pcall('PUBLISH', lease .. ':wake', token)
return {'released', type(published) == 'table' and published.err or nil}

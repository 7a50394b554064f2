-- Takes back a strict win that too few replicas have acknowledged. Nobody has led with it, so it leaves the history.
-- KEYS: lease, term.
-- ARGV: id, token.
--#include "includes/check_write.lua"
--#include "includes/held.lua"

local lease, term_key = unpack(KEYS)
local id, token = unpack(ARGV)

local refused = check_write(term_key)
if refused then return refused end

local holder = redis.call('GET', lease)
local term = redis.call('HMGET', term_key, 'token', 'holder', 'terms')
if holder and (holder ~= id or term[1] ~= token) then return held(lease, term_key, holder) end

redis.call('DEL', lease)
if term[1] == token and term[2] == id then
  -- All versions treat a holder with this prefix as one without a term.
  redis.call('HSET', term_key, 'holder', 'hold/' .. id, 'until', '0')
  local field = 'term:' .. (tonumber(term[3]) or 0) % RING_SIZE
  if (redis.call('HMGET', term_key, field)[1] or ''):match('^%d+') == token then
    redis.call('HDEL', term_key, field)
    redis.call('HSET', term_key, 'terms', term[3] - 1)
  end
end
return {holder and 'released' or 'vacant'}

-- Answers the request of seek_volunteer.lua, unless another standby has.
-- KEYS: lease, term.
-- ARGV: id, the key that the request named.
--#include "../../../../lua/time.lua"

local lease, term_key = unpack(KEYS)
local id, key = unpack(ARGV)

-- These only check the permissions that a job needs for its record.
redis.call('GET', lease)
redis.call('PTTL', lease)

local answer = digits(server_micros()) .. ' ' .. id .. '\n' .. key
if not redis.call('HMGET', term_key, 'locked_out')[1] then return end
redis.call('HSET', term_key, 'volunteer', answer)
redis.call('HDEL', term_key, 'locked_out')

-- Answers the request of seek_volunteer.lua, unless another standby has, or the leader now asks about another key.
-- KEYS: lease, term.
-- ARGV: id, the key that the request named.
--#include "../../../../lua/time.lua"
--#include "includes/check_write.lua"

local lease, term_key = unpack(KEYS)
local id, key = unpack(ARGV)

local refused = check_write(term_key)
if refused then return refused end

-- These only check the permissions that a job needs for its record.
redis.call('GET', lease)
redis.call('PTTL', lease)

local answer = digits(server_micros()) .. ' ' .. id .. '\n' .. key
local request = redis.call('HMGET', term_key, 'locked_out')[1]
if not request or request:match(' (.*)') ~= key then return end
redis.call('HSET', term_key, 'volunteer', answer)
redis.call('HDEL', term_key, 'locked_out')

-- Records that a term has ended. store/record.rs has the format.
-- Takes one argument off the end: the reason.
--#include "prelude.lua"
local reason = table.remove(ARGV)

local function record_end(token)
  local count = tonumber(redis.call('HMGET', term_key, 'terms')[1])
  if not count then return end
  local field = 'term:' .. count % 50
  local since, id = (redis.call('HMGET', term_key, field)[1] or ''):match('^' .. token .. ' (%d+) %- %S+ (.*)$')
  if not since then return end
  redis.call('HSET', term_key, field, table.concat({token, since, digits(server_micros()), reason, id}, ' '))
end

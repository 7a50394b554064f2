-- Records that a term has ended. store/record.rs has the format.
--#include "../../../../../lua/time.lua"

local function record_end(term_key, token, reason)
  local count = tonumber(redis.call('HMGET', term_key, 'terms')[1])
  if not count then return end
  local field = 'term:' .. count % 50
  local since, id = (redis.call('HMGET', term_key, field)[1] or ''):match('^' .. token .. ' (%d+) %- %S+ (.*)$')
  if not since then return end
  redis.call('HSET', term_key, field, table.concat({token, since, digits(server_micros()), reason, id}, ' '))
end

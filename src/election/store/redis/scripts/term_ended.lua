-- Precedes release.lua and takes its last argument. store/record.rs has the format.
local reason = table.remove(ARGV)

local function record_end(token)
  local count = tonumber(redis.call('HMGET', KEYS[2], 'terms')[1])
  if not count then return end
  local field = 'term:' .. count % 50
  local since, id = (redis.call('HMGET', KEYS[2], field)[1] or ''):match('^' .. token .. ' (%d+) %- open (.*)$')
  if not since then return end
  local now = redis.call('TIME')
  redis.call('HSET', KEYS[2], field, table.concat({token, since, text(now[1] * 1000000 + now[2]), reason, id}, ' '))
end


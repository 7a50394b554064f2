--#include "../../../lua/time.lua"
--#include "../includes/access.lua"

-- Adds queues to the registry or renews them, and returns the server's time in ms and the whole registry.
-- An entry is `<when it was last used> <when it was last a runner's main queue> <options>`, with times in Unix ms.
-- `queues` is a JSON list of [name, whether it is the caller's main queue, options or '' to keep the stored ones].
local function register_queues(key, queues, channel)
  local now = digits(server_millis())
  for i, queue in ipairs(cjson.decode(queues)) do
    if i == 1 then check_access(key, 'HDEL') end
    local main, options = string.match(redis.call('HGET', key, queue[1]) or '', '^%d+ (%d+) (.*)$')
    if queue[2] then main = now end
    if queue[3] ~= '' then options = queue[3] end
    local added = redis.call('HSET', key, queue[1], now .. ' ' .. (main or 0) .. ' ' .. (options or ''))
    -- If the user may not publish, the leader finds the queue at its next poll.
    if added == 1 then redis.pcall('PUBLISH', channel, '') end
  end
  return {now, redis.call('HGETALL', key)}
end

--#include "../../../lua/time.lua"
--#include "../includes/access.lua"

-- Records that an instance is alive. `where` has its host and its stream, with a tab between them. Only a new instance
-- also deletes the records older than `lasts` ms: in a large group the server would otherwise be busy with that.
local function record_instance(instances, id, where, workers, lasts)
  check_access(instances, 'HDEL')
  local now = server_millis()
  if redis.call('HSET', instances, id, digits(now) .. ' ' .. workers .. ' ' .. where) == 0 then return end
  local all = redis.call('HGETALL', instances)
  for i = 1, #all, 2 do
    local seen = string.match(all[i + 1], '^(%d+) %d+ ')
    -- A record from the future is outdated, too: the clock has been set back.
    if not seen or math.abs(now - seen) > tonumber(lasts) then redis.call('HDEL', instances, all[i]) end
  end
end

-- Writes the record that the Go version reads. After the DEL, a server that is out of memory accepts the SET.
local function record_for_go(key, id, seconds)
  redis.call('DEL', key)
  return redis.call('SET', key, id, 'EX', seconds)
end

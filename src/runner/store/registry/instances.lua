--#include "../../../lua/time.lua"
--#include "../includes/access.lua"
--#include "silence.lua"

-- Gives the instances that an outage has silenced a few seconds to report, before they count as gone.
local function excuse_silence(instances, id, now, lasts)
  local own = reported_at(redis.call('HGET', instances, id))
  if not own or now - own <= longest_silence(lasts) then return end
  local all = redis.call('HGETALL', instances)
  if not is_after_outage(all, id, now, lasts) then return end
  for i = 1, #all, 2 do
    -- One that was already silent before, or was excused the last time, is gone.
    if (reported_at(all[i + 1]) or 0) > own - longest_silence(lasts) then
      redis.call('HSET', instances, all[i], digits(now - longest_silence(lasts)) .. string.match(all[i + 1], ' .*'))
    end
  end
end

-- Records that an instance is alive. `where` has its host and its stream, with a tab between them. Only a new instance
-- also deletes the records older than `lasts` ms: in a large group the server would otherwise be busy with that.
local function record_instance(instances, id, where, workers, lasts)
  check_access(instances, 'HDEL')
  local now = server_millis()
  excuse_silence(instances, id, now, lasts)
  if redis.call('HSET', instances, id, digits(now) .. ' ' .. workers .. ' ' .. where) == 0 then return end
  local all = redis.call('HGETALL', instances)
  for i = 1, #all, 2 do
    local seen = reported_at(all[i + 1])
    -- A record from the future is outdated, too: the clock has been set back.
    if not seen or math.abs(now - seen) > lasts then redis.call('HDEL', instances, all[i]) end
  end
end

-- Writes the record that the Go version reads. After the PEXPIRE, a server that is out of memory accepts the SET.
local function record_for_go(key, id, seconds)
  redis.pcall('PEXPIRE', key, seconds .. '000')
  return redis.call('SET', key, id, 'EX', seconds)
end

--#include "../../../lua/time.lua"
--#include "../includes/access.lua"

-- Adds runs, and perhaps a sample of the depth, to both rings of a history. history.rs describes the format.
-- Returns the number of seconds until the next minute.
local function add_to_history(key, succeeded, failed, depth)
  check_access(key, 'HDEL')
  local now = math.floor(server_millis() / 1000)
  for _, ring in ipairs({{'hour', HOUR_STEP_SECONDS, HOUR_STEPS}, {'day', DAY_STEP_SECONDS, DAY_STEPS}}) do
    local name, step, length = unpack(ring)
    local field, start = name .. ':' .. math.floor(now / step) % length, now - now % step
    local old = {string.match(redis.call('HGET', key, field) or '', '^' .. start .. ' (%d+) (%d+) ?(%d*)$')}
    local point = {start, (old[1] or 0) + succeeded, (old[2] or 0) + failed, tonumber(old[3] or '')}
    if depth then point[4] = math.max(point[4] or 0, depth) end
    redis.call('HSET', key, field, table.concat(point, ' '))
  end
  redis.call('PEXPIRE', key, '86400000')
  return 60 - now % 60
end

-- Returns the server's INFO, or nil if it refuses that here. A cluster redirects a script, but not INFO.
-- It adds `lacks_good_replicas:1` if min-replicas-to-write makes the server refuse writes.
-- KEYS: any key of that server.
--#include "includes/replicas.lua"

local key = KEYS[1]

local info = redis.pcall('INFO')
if type(info) ~= 'string' then return end

-- INFO has this number only while that setting is in force, and does not say how many it asks for. So a write that changes
-- nothing is tried, which not every user may do.
local good = string.match(info, 'min_slaves_good_slaves:(%d+)')
local function is_refused()
  local result = redis.pcall('HDEL', key, '')
  return type(result) == 'table' and string.find(result.err, 'NOREPLICAS Not', 1, true)
end
local lacks_replicas = good == '0' or good and is_refused()
return with_real_replicas(info) .. (lacks_replicas and 'lacks_good_replicas:1\r\n' or '')

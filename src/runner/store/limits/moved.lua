--#include "task_record.lua"

-- Records the new entry of a retried task, if it has kept a permit. After a failure here, repair.lua finds the entry.
-- `tasks` is the key of the hash with the limited tasks' records. A task without a permit has no record there.
local function record_entry(tasks, id, entry)
  local stored = redis.pcall('HGET', tasks, id)
  if type(stored) ~= 'string' then return end
  redis.pcall('HSET', tasks, id, with_entry(stored, entry))
end

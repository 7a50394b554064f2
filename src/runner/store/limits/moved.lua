-- Records the new entry of a retried task, if it has kept a permit. The entry comes first in its record.
local function record_entry(tasks, id, entry)
  local stored = redis.pcall('HGET', tasks, id)
  if type(stored) ~= 'string' then return end
  redis.pcall('HSET', tasks, id, cmsgpack.pack(entry) .. string.sub(stored, cmsgpack.unpack_one(stored) + 1))
end

-- The idempotency keys of the tasks that a script adds. Each holds the id of the first task, until its window ends.
-- `keys` has one for each task, or none. The window is in ms.
local function open_idempotency(keys, window)
  local self, added = {}, {}

  -- The id of the task that the one at this position repeats, or false. It writes instead of reading, so that a WAIT covers the
  -- first task, and so that a server which would refuse `commit` does so now.
  function self.first_id(position)
    local key = keys[position]
    if not key or added[key] then return key and added[key] or false end
    local id = redis.call('SET', key, '', 'XX', 'GET', 'KEEPTTL')
    if id then redis.call('SET', key, id, 'KEEPTTL') end
    return id
  end

  function self.remember(position, id)
    if keys[position] then added[keys[position]] = id end
  end

  -- A script calls this last, once its tasks are stored.
  function self.commit()
    for key, id in pairs(added) do redis.call('SET', key, id, 'PX', window) end
  end
  return self
end

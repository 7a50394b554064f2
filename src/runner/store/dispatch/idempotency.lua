-- The idempotency keys of the tasks that a script adds. Each holds the id of the first task, until its window ends.
-- `keys` has none, or two for each task: its own, and the one that formats 4 and 5 stored, which is often the same.
-- The window is in ms.
local function open_idempotency(keys, window)
  local self, added = {}, {}

  -- The id in a key, or false. It writes instead of reading, so that a WAIT covers the
  -- first task, and so that a server which would refuse `commit` does so now.
  local function look_up(key)
    if not key or added[key] then return key and added[key] or false end
    local id = redis.call('SET', key, '', 'XX', 'GET', 'KEEPTTL')
    if id then redis.call('SET', key, id, 'KEEPTTL') end
    return id
  end

  -- The id of the task that the one at this position repeats, or false.
  function self.first_id(position)
    local own, unsorted = keys[2 * position - 1], keys[2 * position]
    return look_up(own) or unsorted ~= own and look_up(unsorted)
  end

  function self.remember(position, id)
    if keys[1] then added[keys[2 * position - 1]] = id end
  end

  -- A script calls this last, once its tasks are stored.
  function self.commit()
    for key, id in pairs(added) do redis.call('SET', key, id, 'PX', window) end
  end
  return self
end

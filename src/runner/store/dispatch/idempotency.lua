-- The idempotency keys of the tasks that a script adds. Each holds the id of the first task, until its window ends.
-- `keys` has none, or three for each task: its own, the one that formats 4 and 5 stored, which is often the same, and its *copy*.
-- A copy has no expiry, so a server cannot evict it. It holds `<end of the window in Unix ms> <id>`. Copies are written only if
-- `keys` ends with one more: the sorted set of their digests by that end, through which they are deleted.
-- The window is in ms.
--#include "../../../lua/time.lua"

local function open_idempotency(keys, window)
  local DIGEST_BYTES = 26
  local self, added, copy_of = {}, {}, {}
  local ends = #keys % 3 == 1 and keys[#keys]

  -- The value of a key, or false. It writes instead of reading, so that a WAIT covers the
  -- first task, and so that a server which would refuse `commit` does so now.
  local function look_up(key)
    if not key or added[key] then return key and added[key] or false end
    local value = redis.call('SET', key, '', 'XX', 'GET', 'KEEPTTL')
    if value then redis.call('SET', key, value, 'KEEPTTL') end
    return value
  end

  -- The id in a copy whose window is still open, or false.
  local function look_up_copy(key)
    local ends_at, id = string.match(look_up(key) or '', '^(%d+) (.+)')
    return id ~= nil and tonumber(ends_at) > server_millis() and id
  end

  -- The id of the task that the one at this position repeats, or false.
  function self.first_id(position)
    local own, unsorted, copy = unpack(keys, 3 * position - 2, 3 * position)
    return look_up(own) or unsorted ~= own and look_up(unsorted) or look_up_copy(copy)
  end

  function self.remember(position, id)
    local own = keys[3 * position - 2]
    if not own then return end
    added[own], copy_of[own] = id, keys[3 * position]
  end

  local function write_copies()
    local ends_at, members = digits(server_millis() + window), {}
    for _, copy in pairs(copy_of) do
      table.insert(members, ends_at)
      table.insert(members, string.sub(copy, -DIGEST_BYTES))
    end
    -- First, since nobody would delete a copy that is not listed.
    redis.call('ZADD', ends, unpack(members))
    for own, copy in pairs(copy_of) do redis.call('SET', copy, ends_at .. ' ' .. added[own]) end
  end

  -- A script calls this last, once its tasks are stored. So a refused copy must not fail it.
  function self.commit()
    for key, id in pairs(added) do redis.call('SET', key, id, 'PX', window) end
    if ends and next(added) then pcall(write_copies) end
  end
  return self
end

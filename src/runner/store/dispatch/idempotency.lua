-- The idempotency keys of the tasks that a script adds. Each holds the id of the first task, until its window ends.
-- idempotency.rs puts them at the front of KEYS, and their number and the window in ms at the end of ARGV.
local idempotency = {window = table.remove(ARGV), keys = {}, added = {}}
for i = 1, tonumber(table.remove(ARGV)) do idempotency.keys[i] = table.remove(KEYS, 1) end

-- The id of the task that the one at this position repeats, or false. It writes instead of reading, so that a WAIT covers the
-- first task, and so that a server which would refuse `commit` does so now.
function idempotency.first_id(position)
  local key = idempotency.keys[position]
  if not key or idempotency.added[key] then return key and idempotency.added[key] or false end
  local id = redis.call('SET', key, '', 'XX', 'GET', 'KEEPTTL')
  if id then redis.call('SET', key, id, 'KEEPTTL') end
  return id
end

function idempotency.remember(position, id)
  if idempotency.keys[position] then idempotency.added[idempotency.keys[position]] = id end
end

-- A script calls this last, once its tasks are stored.
function idempotency.commit()
  for key, id in pairs(idempotency.added) do redis.call('SET', key, id, 'PX', idempotency.window) end
end

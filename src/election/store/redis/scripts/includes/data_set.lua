-- What strict mode reads of the server.

-- Returns the id of the server's data set, which changes when the server restarts or is promoted, and its replicas: how
-- many are `attached`, and how many of those have `synced`. Returns an error if the server does not tell the id, or if
-- it has a replica although none is configured.
local function read_data_set(replicas)
  local info = redis.pcall('INFO', 'replication')
  local id = type(info) == 'string' and string.match(info, 'master_replid:(%w+)')
  if not id then
    return redis.error_reply('INVALID strict mode needs master_replid of INFO replication, but '
      .. (type(info) == 'table' and 'the server refused: ' .. info.err or 'this server does not have it'))
  end
  -- A replica that has connected again can be listed twice for a while.
  local attached, synced, found = {}, {}, {attached = 0, synced = 0}
  for replica, state in string.gmatch(info, 'slave%d+:(ip=[^,]*,port=%d+)(%S*)') do
    if not attached[replica] then attached[replica], found.attached = true, found.attached + 1 end
    -- A replica that is loading its snapshot is online already, but has acknowledged nothing.
    if not synced[replica] and string.find(state, 'state=online,offset=[1-9]') then
      synced[replica], found.synced = true, found.synced + 1
    end
  end
  -- The primary alone is no majority of two, so the group could never stop counting this replica.
  if replicas == '0' and found.synced > 0 then
    return redis.error_reply('INVALID strict mode is configured for no replicas, but this server has ' .. found.synced
      .. ', so a failover could give two leaders; configure that number, or detach them')
  end
  return id, found
end

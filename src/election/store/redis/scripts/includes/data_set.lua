-- What strict mode reads of the server.

-- Returns the id of the server's data set, which changes when the server restarts or is promoted, and how many replicas
-- are attached. Returns an error if the server does not tell the id, or if it has too many replicas.
local function read_data_set(replicas)
  local info = redis.pcall('INFO', 'replication')
  local id = type(info) == 'string' and string.match(info, 'master_replid:(%w+)')
  if not id then
    return redis.error_reply('INVALID strict mode needs master_replid of INFO replication, but '
      .. (type(info) == 'table' and 'the server refused: ' .. info.err or 'this server does not have it'))
  end
  -- A replica that has connected again can be listed twice for a while.
  local attached, count = {}, 0
  for replica in string.gmatch(info, 'slave%d+:(ip=[^,]*,port=%d+)') do
    if not attached[replica] then attached[replica], count = true, count + 1 end
  end
  -- The primary alone is no majority of two, so the group could never stop counting this replica.
  if replicas == '0' and count > 0 then
    return redis.error_reply('INVALID strict mode is configured for no replicas, but this server has ' .. count
      .. ', so a failover could give two leaders; configure that number, or detach them')
  end
  return id, count
end

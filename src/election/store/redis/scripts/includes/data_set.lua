-- What strict mode reads of the server.

-- The id of the server's data set, which changes when the server restarts or is promoted. Returns an error if the
-- server does not tell it, or if more replicas are attached than configured: then half of the configured ones would
-- be too few.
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
  if count > tonumber(replicas) then
    return redis.error_reply('INVALID ' .. count .. ' replicas are attached to this server, but strict mode counts on '
      .. replicas .. '; configure the right number in all instances of the group, or detach the others')
  end
  return id
end

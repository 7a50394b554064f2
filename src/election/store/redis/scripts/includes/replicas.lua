-- The one rule for what a replica is, which strict mode, `check` and `problems` share. `connected_slaves` will not
-- do: it also counts backups, slot migrations and second channels.

-- Returns how many replicas this text of INFO lists, and how many different addresses they have. Two connections with
-- one address count twice, because two replicas behind a proxy look the same as one that has reconnected.
local function list_replicas(info)
  local replicas, main_channels, rdb_channels = 0, 0, 0
  local is_listed, addresses = {}, 0
  for line in string.gmatch(info, '\nslave%d+:([^\r\n]*)') do
    -- A backup has no port and confirms no write.
    if line:find(',port=0,') and line:find(',offset=0,') then
      -- It leaves once it has the snapshot. A client that stays may be a replica without the right to REPLCONF, or that
      -- of a hosted server.
      if line:find('state=online') then replicas = replicas + 1 end
    elseif not line:find('state=rdb_transmitted') then
      if line:find('type=rdb%-channel') then
        rdb_channels = rdb_channels + 1
      elseif line:find('type=main%-channel') then
        main_channels = main_channels + 1
      else
        replicas = replicas + 1
      end
      local address = line:match('ip=[^,]*,port=%d+') or line
      if not is_listed[address] then is_listed[address], addresses = true, addresses + 1 end
    end
  end
  -- During its sync, a replica of Valkey can have either channel or both.
  return replicas + math.max(main_channels, rdb_channels), addresses
end

-- This text of INFO, with the number of real replicas in `connected_slaves`.
local function with_real_replicas(info)
  return (string.gsub(info, 'connected_slaves:%d+', 'connected_slaves:' .. list_replicas(info)))
end

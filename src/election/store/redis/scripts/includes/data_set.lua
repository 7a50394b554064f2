-- What strict mode reads of the server.
--#include "replicas.lua"

-- Returns the id of the server's data set, as `DataSetId` in model/strictness.rs describes it, and how many replicas
-- are attached. Returns an error if the server does not tell the id, or if it has too many replicas.
local function read_data_set(replicas)
  local info = redis.pcall('INFO', 'replication')
  local id = type(info) == 'string' and string.match(info, 'master_replid:(%w+)')
  if not id then
    return redis.error_reply('INVALID strict mode needs master_replid of INFO replication, but '
      .. (type(info) == 'table' and 'the server refused: ' .. info.err or 'this server does not have it'))
  end
  local count, addresses = list_replicas(info)
  -- The rule of `most_replicas` in model/strictness.rs.
  local most = replicas == 0 and 0 or replicas + 1
  if count > most then
    local problem = 'this server has ' .. count .. ' replicas, but strict mode is configured for ' .. replicas
      .. ' and is safe with at most ' .. most .. '; configure the right number, or shut down unused ones'
    if addresses > most then return redis.error_reply('INVALID ' .. problem) end
    -- This error is transient, because the server drops a dead connection after its repl-timeout.
    return redis.error_reply('ERR ' .. problem .. ' (some share an address or have none, so this may pass)')
  end
  local syncs = replicas > 0 and string.match(redis.call('INFO', 'stats'), '\nsync_full(:[1-9]%d*)')
  return id .. (syncs or ''), count
end

-- Returns the last data set in which a quorum has acknowledged a write. confirm_data_set.lua records it, and
-- the next win moves it to the term's own fields.
local function recorded_data_set(term_key)
  local acknowledged, id, syncs = unpack(redis.call('HMGET', term_key, 'acknowledged', 'lineage', 'syncs'))
  return acknowledged or id and id .. (syncs or '')
end

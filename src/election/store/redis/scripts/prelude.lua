-- Functions that the scripts share. KEYS: lease, term.
--#include "../../../../lua/time.lua"
local lease, term_key = unpack(KEYS)

-- Returns an error if this server must not be written to. Every script that writes calls it first. It changes
-- nothing, but a server that has become a replica answers READONLY here, not "no" from old data. A term key of the
-- wrong type is found before anything is written. And once a script has written, a server without free memory lets it
-- finish.
local function check_write()
  local result = redis.pcall('HDEL', term_key, '')
  return type(result) == 'table' and result or nil
end

-- Whether strict mode has parked the lease with this value, so that it has no leader.
local function is_parked(holder)
  return string.sub(holder, 1, 5) == 'hold/'
end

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

-- The reply that somebody holds the lease, or that it is parked. The term key belongs to an earlier holder if the
-- present one is a Go instance, and says nothing about a leader if the lease is parked.
local function held(holder)
  local term = redis.call('HMGET', term_key, 'holder', 'token', 'replicas', 'longest', 'metadata', 'metadata_by')
  local left = redis.call('PTTL', lease)
  if term[1] ~= holder or is_parked(holder) then return {'held', holder, left, ''} end
  local reply = {'held', holder, left, term[2] or '', term[3] or nil, term[4] or nil}
  -- A leader without metadata leaves its predecessor's in place.
  if term[6] == holder then table.insert(reply, {term[5]}) end
  return reply
end

-- Notices that the term key is on another server than before, which may lack the latest term. loss.lua describes the fields.
--#include "../../../../../lua/time.lua"
--#include "server_info.lua"

-- Returns an id that changes when the server restarts or is promoted, and for how many ms it has had that id at least.
-- Returns nothing if the server does not tell.
local function identify_server()
  local server = read_info('server')
  local run_id = info_field(server, 'run_id')
  if not run_id then return end

  -- A promotion keeps the run id. `master_replid` would do, but it also changes with a backup.
  local former_primary = info_field(read_info('replication'), 'master_replid2') or ''
  -- The Sentinels can fail back to a former primary before they have made it a replica. Only their command shows that.
  local role_changes = count_calls('slaveof', 'replicaof')
  local id = run_id:sub(1, 16) .. ':' .. former_primary:sub(1, 16) .. ':' .. role_changes
  local was_promoted = role_changes > 0 or former_primary:find('[^0]')
  if was_promoted then return id, 0 end

  -- The uptime is the difference of two whole seconds, so it can be almost a second too long.
  local uptime = tonumber(info_field(server, 'uptime_in_seconds')) or 0
  return id, math.max(uptime - 1, 0) * 1000
end

-- Records which server has the term key. Without that, a return to this state after a restart would go unnoticed.
-- Returns its id, if it has one.
local function record_server(term_key)
  local id = identify_server()
  if id then redis.call('HSET', term_key, 'server', id) end
  return id
end

-- Takes the fields `server` and `lost_at`, and updates both if this is another server. Returns `lost_at`, or nil.
local function note_new_server(term_key, recorded, lost_at, now)
  lost_at = tonumber(lost_at)
  if not recorded then return lost_at end

  local id, age = identify_server()
  -- A server that makes up its id in every reply would never get a leader.
  if not id or id == recorded or id ~= identify_server() then return lost_at end

  lost_at = math.max(lost_at or 0, now - age)
  redis.call('HSET', term_key, 'server', id, 'lost_at', digits(lost_at))
  return lost_at
end

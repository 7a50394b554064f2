-- Adds one process's sighting of this server to the record that all processes share. identity.rs has the rules.
-- KEYS: the record, a hash of:
--   created              when it was first written (ms). A flush or an empty restart deletes it.
--   id, id_since         the server's id, and the earliest time at which anybody saw it (ms)
--   losses, kept_since   the same for that id together with the server's losses
-- ARGV: the id and its age (ms); the id with the losses, and their age (ms). What the server hides is an empty string.
-- Returns the two ages by all sightings, `created`, and its age.
--#include "../../lua/time.lua"

local record = KEYS[1]
local id, id_age, losses, losses_age = unpack(ARGV)
local now = server_millis()

-- Returns for how long the server has had this value, and records the earliest sighting of it.
local function date(field, since_field, value, age)
  if value == '' then return 0 end

  local recorded, since = unpack(redis.call('HMGET', record, field, since_field))
  since = math.min(recorded == value and tonumber(since) or now, now - age)
  redis.call('HSET', record, field, value, since_field, digits(since))
  return now - since
end

-- Once a script has written, a server that is out of memory lets it finish.
redis.call('HDEL', record, '')
-- It is in the future if the clock was set back.
local created = math.min(tonumber(redis.call('HMGET', record, 'created')[1]) or now, now)
redis.call('HSET', record, 'created', digits(created))
return {date('id', 'id_since', id, id_age), date('losses', 'kept_since', losses, losses_age), created, now - created}

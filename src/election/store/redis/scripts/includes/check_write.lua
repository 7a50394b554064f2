-- Returns an error reply if the server refuses a write to this hash, and otherwise false. It does not check who holds the lease.
--
-- It deletes a field that never exists. Scripts do that before anything else, for three reasons:
-- - A server that has become a replica answers READONLY, so the script does not answer from stale data.
-- - A key of the wrong type is found before anything has changed.
-- - Once a script has written, a server that is out of memory lets it finish.
local function check_write(key)
  local reply = redis.pcall('HDEL', key, '')
  return type(reply) == 'table' and reply
end

-- Returns an error if this server must not be written to. Every script that writes calls it first. It changes
-- nothing, but a server that has become a replica answers READONLY here, not "no" from old data. A term key of the
-- wrong type is found before anything is written. And once a script has written, a server without free memory lets it
-- finish.
local function check_write(key)
  local reply = redis.pcall('HDEL', key, '')
  return type(reply) == 'table' and reply
end

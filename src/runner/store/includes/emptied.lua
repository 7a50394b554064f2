-- Like `redis.call`, for a key that this script may have emptied. While its slot migrates, Redis refuses such a key, and this
-- returns `if_missing`. The command must not create the key.
local function call_or(if_missing, ...)
  local reply = redis.pcall(...)
  if type(reply) ~= 'table' or not reply.err then return reply end
  if string.find(reply.err, 'access a non local key', 1, true) then return if_missing end
  -- The command has done nothing. Repeating it raises the error in the server's own form.
  return redis.call(...)
end

-- Tries the commands that an election needs, and leaves no key behind. Returns each refused command with its error,
-- and what the server says about itself: nothing if it refuses INFO.
-- KEYS: a lease and a term that belong to no group.
--#include "includes/check_write.lua"
--#include "includes/replicas.lua"

local lease, term_key = unpack(KEYS)

local refused = check_write(term_key)
if refused then return refused end

local refusals = {}
local function try(command, ...)
  local result = redis.pcall(command, ...)
  if type(result) == 'table' and result.err then table.insert(refusals, {command, result.err}) end
  return result
end

-- It expires soon, in case DEL is refused.
try('SET', lease, '', 'PX', 1000)
try('GET', lease)
try('PTTL', lease)
try('PEXPIRE', lease, 1000)
try('DEL', lease)
try('TIME')
try('HSET', term_key, 'field', '')
try('HMGET', term_key, 'field')
redis.call('HDEL', term_key, 'field')
try('PUBLISH', lease .. ':wake', '')

local info = ''
for _, section in ipairs({'memory', 'persistence', 'replication'}) do
  local part = try('INFO', section)
  if type(part) == 'string' then info = info .. part end
end
return {refusals, with_real_replicas(info)}

-- Tries the commands that an election needs, and leaves no key behind. Returns those that an instance cannot lead
-- without and that were refused, whether it can publish, and what the server says about itself: nothing without the
-- right to INFO.
-- KEYS: a lease and a term that belong to no group.
--#include "includes/check_write.lua"
--#include "includes/replicas.lua"

local lease, term_key = unpack(KEYS)

local refused = check_write(term_key)
if refused then return refused end

local lacking = {}
for _, command in ipairs({
  -- It expires at once, in case DEL is refused.
  {'SET', lease, '', 'PX', 1},
  {'GET', lease},
  {'PTTL', lease},
  {'PEXPIRE', lease, 1},
  {'DEL', lease},
  {'TIME'},
  {'HSET', term_key, 'field', ''},
  {'HMGET', term_key, 'field'},
}) do
  local result = redis.pcall(unpack(command))
  if type(result) == 'table' and result.err then table.insert(lacking, command[1]) end
end
redis.call('HDEL', term_key, 'field')
local published = redis.pcall('PUBLISH', lease .. ':wake', '')

local info = ''
for _, section in ipairs({'memory', 'persistence', 'replication'}) do
  local part = redis.pcall('INFO', section)
  if type(part) == 'string' then info = info .. part end
end
return {lacking, type(published) == 'number' and 1 or 0, with_real_replicas(info)}

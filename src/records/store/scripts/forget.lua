-- Deletes the record of a group or a shard, unless it is in use. What keeps a later term safe stays: the last fencing token
-- and its floor, what parks a lost lease or refuses a late offer, and the longest ttl and the counted replicas of strict mode.
-- KEYS: lease, term; for a group, also its membership record and its roster.
-- ARGV: 1 if the lease key can have another program's value, which does not count as use.
-- Returns 1, or 0 if it is in use.
--#include "../../../election/store/redis/scripts/includes/check_write.lua"

local lease, term_key, membership, roster = unpack(KEYS)
local is_custom = ARGV[1] == '1'

local function is_held()
  if not is_custom then return redis.call('GET', lease) end
  local holder = redis.call('HMGET', term_key, 'holder')[1]
  return holder and redis.pcall('GET', lease) == holder
end

local refused = check_write(term_key)
if refused then return refused end
if is_held() or membership and redis.call('PTTL', membership) ~= -2 then return 0 end

local names = {'token', 'floor', 'until', 'ttl', 'server', 'won_on', 'lost_at', 'created', 'longest', 'counted'}
local values = redis.call('HMGET', term_key, unpack(names))
local function keep()
  for at, name in ipairs(names) do
    if values[at] then redis.call('HSET', term_key, name, values[at]) end
  end
end
-- A user who may not write them back has to fail before the deletion.
keep()
redis.call('DEL', term_key, roster or term_key)
keep()
return 1

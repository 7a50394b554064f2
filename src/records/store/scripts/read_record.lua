-- Reads the server's time, and each group's lease and fields of its term key. A user without the right to TIME gets no time.
-- KEYS: lease and term of each group.
-- ARGV: whether to refuse a replica (1 or 0), then the fields.
-- Returns the time, and for each group its holder, the lease's remaining ms, and the names and values of the fields that it has.
--#include "../../../lua/time.lua"
--#include "../../../election/store/redis/scripts/includes/check_write.lua"
--#include "../../../election/store/redis/scripts/includes/unconfirmed.lua"

local refuses_replica, fields = ARGV[1] == '1', {unpack(ARGV, 2)}

local function read_group(lease, term_key)
  local holder, values = redis.call('GET', lease), redis.call('HMGET', term_key, unpack(fields))
  -- An unconfirmed win reads as a parked lease, except for a writer, which knows whether it leads.
  local unconfirmed = not refuses_replica and unconfirmed_token(term_key, holder)
  if unconfirmed then holder = 'hold/' .. holder end

  local found = {}
  for at, value in ipairs(values) do
    local field = fields[at]
    if value and not (unconfirmed and field:find('^term:') and value:match('^%d+') == unconfirmed) then
      found[#found + 1] = field
      found[#found + 1] = unconfirmed and field == 'holder' and holder or value
    end
  end
  return {holder, redis.call('PTTL', lease), found}
end

local groups = {}
for at = 1, #KEYS, 2 do
  local refused = refuses_replica and check_write(KEYS[at + 1])
  if refused then return refused end
  groups[#groups + 1] = read_group(KEYS[at], KEYS[at + 1])
end

local now = redis.pcall('TIME')
return {not now.err and digits(now[1] * 1000000 + now[2]), groups}

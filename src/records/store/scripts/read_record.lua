-- Reads the server's time, the lease and fields of the term key. A user without the right to TIME gets no time.
-- KEYS: lease, term.
-- ARGV: whether to refuse a replica (1 or 0), then the fields.
--#include "../../../lua/time.lua"
--#include "../../../election/store/redis/scripts/includes/check_write.lua"
--#include "../../../election/store/redis/scripts/includes/unconfirmed.lua"

local lease, term_key = unpack(KEYS)
local refuses_replica, fields = ARGV[1] == '1', {unpack(ARGV, 2)}

local refused = refuses_replica and check_write(term_key)
if refused then return refused end

local holder, values = redis.call('GET', lease), redis.call('HMGET', term_key, unpack(fields))
-- An unconfirmed win reads as a parked lease, except for a writer, which knows whether it leads.
local unconfirmed = not refuses_replica and unconfirmed_token(term_key, holder)
if unconfirmed then
  holder = 'hold/' .. holder
  for at, field in ipairs(fields) do
    if field == 'holder' then values[at] = holder end
    if field:find('^term:') and (values[at] or ''):match('^%d+') == unconfirmed then values[at] = false end
  end
end

local now = redis.pcall('TIME')
return {not now.err and digits(now[1] * 1000000 + now[2]), holder, redis.call('PTTL', lease), values}

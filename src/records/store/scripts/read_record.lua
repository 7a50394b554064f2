-- Reads the server's time, and each group's lease and fields of its term key. A user without the right to TIME gets no time.
-- KEYS: lease and term of each group.
-- ARGV: whether to refuse a replica (1 or 0), then the fields.
-- Returns the time, and for each group its holder, the ms for which the lease lasts or is parked, the
-- names and values of the fields that it has, and for a free lease the id of the server that has recorded them.
--#include "../../../lua/time.lua"
--#include "../../../election/store/redis/scripts/includes/check_write.lua"
--#include "../../../election/store/redis/scripts/includes/unconfirmed.lua"
--#include "../../../election/store/redis/scripts/includes/held.lua"
--#include "../../../election/store/redis/scripts/includes/parked.lua"
--#include "../../../election/store/redis/scripts/includes/terms.lua"

local refuses_replica, fields = ARGV[1] == '1', {unpack(ARGV, 2)}

-- Hides a win that replicas have not acknowledged yet. `values` is the reply to HMGET for `fields`, and is changed in place:
-- the holder becomes `parked_holder`, which means that nobody leads, and the history's entry with this token reads as missing.
local function hide_win(values, token, parked_holder)
  for at, value in ipairs(values) do
    if value and fields[at] == 'holder' then
      values[at] = parked_holder
    elseif value and is_term_entry(fields[at], value, token) then
      values[at] = false
    end
  end
end

-- Returns one group's part of the reply.
local function read_group(lease, term_key)
  local holder = redis.call('GET', lease)
  local values = redis.call('HMGET', term_key, unpack(fields))

  -- In strict mode, a win that still waits for replicas reads as a *parked* lease, which has no leader.
  -- A caller that refuses replicas is a writer. It knows whether it leads, so it gets the real values.
  local is_reader = not refuses_replica
  local unconfirmed = is_reader and unconfirmed_token(term_key, holder)
  if unconfirmed then
    holder = parked_by(holder)
    hide_win(values, unconfirmed, holder)
  end

  local found = {}
  for at = 1, #values do
    if values[at] then
      found[#found + 1] = fields[at]
      found[#found + 1] = values[at]
    end
  end
  local is_free = is_reader and not holder
  local parked_for = is_free and read_time_parked(term_key)
  local server = is_free and redis.call('HMGET', term_key, 'server')[1]
  return {holder, parked_for or redis.call('PTTL', lease), found, server}
end

local groups = {}
for at = 1, #KEYS, 2 do
  local refused = refuses_replica and check_write(KEYS[at + 1])
  if refused then return refused end
  groups[#groups + 1] = read_group(KEYS[at], KEYS[at + 1])
end

local now = redis.pcall('TIME')
return {not now.err and digits(now[1] * 1000000 + now[2]), groups}
